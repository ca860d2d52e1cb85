"""A gateway that serves etcd's v3 API: a client of the cluster, and a server for etcd's clients.

`messages` defines the wire format, `mirror` holds the store in memory and `follower` keeps the mirror up to date.
`transactions` evaluates requests on the mirror.  `kv`, `watches`, `leases` and `maintenance` are etcd's services,
and `routes` lists their methods.

`port` accepts connections, which `http2` or `http1` then serves.  `grpc_interface` and `json_interface` decode a call,
and `calls` runs the call's handler.  `monitoring` makes the pages for probes.  See docs/etcd.md.
"""
