"""The ordered store and its Merkle tree.  Pure."""
