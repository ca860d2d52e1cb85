"""Runs a member's replicas on Kubernetes: generates the objects, chooses their namespace, and calls kubectl."""
