"""The deterministic simulator, its faults and checkers, and the Byzantine behaviours.  No replica needs them."""
