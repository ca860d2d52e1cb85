"""Byzantine behaviours, grouped by what they attack.  `catalogue` lists them, and `bft.sim.byzantine` parses names."""
