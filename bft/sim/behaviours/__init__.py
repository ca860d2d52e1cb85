"""Byzantine behaviours, grouped by what they attack.  Use `bft.sim.byzantine` to look one up by name."""
