"""What the gateways `bft.etcd` and `bft.http` share. A gateway is a client of the cluster, and a server for programs.

`admission` decides which connections and requests a gateway serves, `credentials` holds the certificates for that
decision, and `process` connects a gateway to the cluster and to the signals.  See docs/operating/gateways.md.
"""
