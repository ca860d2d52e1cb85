"""Recognises replicas that wait for `bft cluster begin`, which would otherwise look like replicas with lost disks."""

from collections.abc import Sequence
from contextlib import suppress

from bft.ops.directory import ClusterDirectory
from bft.ops.status.observation import Observation
from bft.storage.first_start import Marker


def awaiting_first_start(cluster: ClusterDirectory, observations: Sequence[Observation]) -> list[int]:
    """The replicas on blank volumes whose markers are still in the directory, unless the cluster has a checkpoint."""
    begins = cluster.config.parameters.begins.seq
    if any(o.reachable and o.get("stable_checkpoint")["seq"] > begins for o in observations):
        return []
    awaiting = []
    for o in observations:
        with suppress(OSError):  # the user may not read the replica's directory
            if Marker.of(cluster.replica(o.id)).allows(o.get("blank_volume") or ""):
                awaiting.append(o.id)
    return awaiting
