"""The deterministic simulator, with faults, checkers and Byzantine behaviours.  No replica imports this package."""
