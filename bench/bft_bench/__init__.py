"""Measures clusters of real processes, also while replicas misbehave, and judges whether they kept their promises."""
