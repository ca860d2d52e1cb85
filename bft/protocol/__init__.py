"""What all parties agree on: messages, parameters and quorums, and the `rules`, `contract` and `values` of execution.

PBFT itself is in `bft.consensus`.  This package performs no I/O, and imports nothing from bft except `bft.errors`.
"""
