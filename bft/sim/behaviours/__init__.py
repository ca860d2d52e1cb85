"""Byzantine behaviours, by what they attack; `bft.sim.byzantine` finds them by name."""
