"""The deterministic simulator, with its faults, `checkers`, and Byzantine `behaviours` such as the equivocator.

It may import every folder except `bft.cli`.  Production replicas never import it.
"""
