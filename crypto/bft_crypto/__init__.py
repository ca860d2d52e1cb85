"""Keys, signatures, digests, Merkle trees, a member's CA and TLS contexts: bytes in, bytes out.

Knows nothing of the protocol and never imports `bft`, so that the package can be reviewed alone.
"""
