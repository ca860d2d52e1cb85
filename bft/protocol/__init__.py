"""What all parties agree on: messages, parameters, quorums, costs, and execution's `rules`, `contract` and `values`.

PBFT itself is in `bft.consensus`.  This package performs no I/O, and imports nothing from bft except `bft.errors`.
"""
