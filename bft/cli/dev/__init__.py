"""`bft dev`: one real replica, and optionally the HTTP gateway, whose service is reloaded at each save."""
