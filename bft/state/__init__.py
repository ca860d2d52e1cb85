"""The ordered store and its Merkle tree.  This package performs no I/O."""
