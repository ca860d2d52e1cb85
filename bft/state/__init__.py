"""The ordered store and its Merkle tree.

This package performs no I/O, and imports only `bft.protocol`.

Results depend on this package: tests/golden/test_executions.py tells whether a change is safe.
"""
