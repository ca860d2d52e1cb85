"""Byzantine behaviours, grouped by the target of the attack; `bft.sim.byzantine` finds a behaviour by name."""
