from tests.helpers.processes.fixtures import cluster, running, shared

__all__ = ["cluster", "running", "shared"]
