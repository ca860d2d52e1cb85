"""The status of a cluster: `observation` queries the replicas, and `health` evaluates their answers."""
