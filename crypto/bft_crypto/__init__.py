"""Cryptographic building blocks: keys, signatures, digests, Merkle trees, a member's CA and TLS contexts.

This package works on plain bytes. It knows nothing about the protocol and never imports `bft`, so that it can be
reviewed on its own.
"""
