"""Computes a run's figures from the record of its calls, and from what the replicas report."""
