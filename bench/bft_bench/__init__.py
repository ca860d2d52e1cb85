"""Benchmark clusters of real processes, optionally with misbehaving replicas, and check that every run was safe."""
