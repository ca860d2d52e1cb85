"""The parts that keep requests moving: what a backup waits for, and when the replicas replace their primary."""
