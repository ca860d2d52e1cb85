"""Measures clusters of real processes, also while replicas misbehave, and checks the safety of each run."""
