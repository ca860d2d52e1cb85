"""The `etcd` and `http` gateways and their shared parts.  A gateway accesses the cluster for other programs.

It may import the SDK and the folders below it, but neither `bft.ops` nor `bft.testing`.

`listener` decides which connections and requests a gateway serves, `credentials` holds the certificates for that
decision, and `process` sets up logging and signal handling.  See docs/operating/gateways.md.
"""
