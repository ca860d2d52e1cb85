"""Which request is proposed next: the request pool and the clients' fair shares.  Pure."""
