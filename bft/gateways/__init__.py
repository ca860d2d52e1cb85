"""The shared parts of the gateways `bft.etcd` and `bft.http`: clients of the cluster, and servers for programs.

`admission` decides which connections and requests a gateway serves, `credentials` holds the certificates for that
decision, and `process` connects a gateway to the cluster and to the signals.  See docs/operating/gateways.md.
"""
