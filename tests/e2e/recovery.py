"""Read the progress of a replica's recovery."""

from tests.helpers.processes.cluster import ProcessCluster


def recovery_state(cluster: ProcessCluster, replica: int) -> str | None:
    """None while the replica does not answer."""
    said: str | None = cluster.status()["replicas"][replica]["recovery_state"]
    return said
