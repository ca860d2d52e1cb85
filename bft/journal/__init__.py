"""The journal, a single RFC 9162 Merkle tree over all executed batches.  See docs/coding/auditing.md for its uses.

This package performs no I/O, and imports only `bft.state` and `bft.protocol`.
"""
