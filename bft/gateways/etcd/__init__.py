"""A gateway that serves etcd's v3 API, so that etcd's clients can use the cluster.

`messages` defines the wire format.  `kv`, `watches`, `leases`, `locks` and `maintenance` implement etcd's services, and
`routes` lists their methods.  `ranges` and `transactions` translate requests to the store's operations, and `feeds`
distributes the store's events.

`multiplexer` accepts connections, which are then served by `http2` or `http1`.  `grpc_interface` and `json_interface`
decode a call, and `calls` runs its handler.  `monitoring` generates the pages for probes.

`importer` copies a running etcd into the store.  See docs/coding/etcd.md.
"""
