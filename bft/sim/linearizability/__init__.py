"""Linearizability checking: `history` records the results that clients observed, and `checks` verifies them."""
