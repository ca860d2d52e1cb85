"""The messages and parameters that replicas and clients share.  The protocol's rules are in `bft.consensus`."""
