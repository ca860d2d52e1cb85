"""The deterministic simulator, with its faults, checkers and Byzantine behaviours.

Production replicas never import this package.
"""
