"""Connections and listeners for replicas, clients and gateways: TLS, plain HTTP, and name resolution.

Frames are only delivered once the sender is authenticated.  `allowance`, `clock`, `greeting`, `in_transit`, `remote`
and `strangers` perform no I/O, so the rounds and the simulator can use them too.
"""
