"""Runs a member's replicas on Kubernetes: the objects, their namespace, and restarts of the pods."""
