"""Starts, stops, restarts and repairs a member's replicas."""
