"""A gateway that serves etcd's v3 API: a client of the cluster, and a server for etcd's clients.

`messages` defines the wire format, `mirror` holds the store in memory and `follower` keeps the mirror up to date.
`transactions` evaluates requests on the mirror.  `kv`, `watches`, `leases` and `maintenance` are etcd's services,
`server` routes each call to a service, `json_interface` translates JSON, and `port` serves both.  See docs/etcd.md.
"""
