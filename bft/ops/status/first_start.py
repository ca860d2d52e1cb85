"""Recognises replicas that are waiting for `bft cluster begin`, which otherwise look as if they lost their disks."""

from collections.abc import Sequence
from contextlib import suppress

from bft.ops.directory import ClusterDirectory
from bft.ops.status.observation import Observation
from bft.replica.storage.first_start import Marker


def awaiting_first_start(cluster: ClusterDirectory, observations: Sequence[Observation]) -> list[int]:
    """Return the replicas that are on blank volumes and whose first-start markers are still in the directory.

    The list is empty once the cluster has a stable checkpoint.
    """
    begins = cluster.config.parameters.begins.seq
    if any(o.status.stable_checkpoint.seq > begins for o in observations):
        return []
    awaiting = []
    for o in observations:
        with suppress(OSError):  # the user may not be allowed to read the replica's directory
            if Marker.of(cluster.replica(o.id)).allows(o.status.blank_volume):
                awaiting.append(o.id)
    return awaiting
