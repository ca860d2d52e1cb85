"""Calls to a typed service, through its class or through the interface that the cluster describes."""
