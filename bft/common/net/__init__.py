"""TLS connections between replicas and from clients.  Frames are only delivered once the sender is authenticated."""
