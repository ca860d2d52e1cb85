from tests.helpers.processes.fixtures import cluster, cluster_size, running, shared

__all__ = ["cluster", "cluster_size", "running", "shared"]
