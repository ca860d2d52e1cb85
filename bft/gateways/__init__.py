"""The `etcd` and `http` gateways and their shared parts.  A gateway accesses the cluster for other programs.

Like any client, it imports only the SDK and what the SDK may import.

`listener` decides which connections and requests a gateway serves, `credentials` holds the certificates for that
decision, and `process` sets up logging and signal handling.  See docs/operating/gateways.md.
"""
