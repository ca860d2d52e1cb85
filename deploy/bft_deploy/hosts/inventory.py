"""What the member's directory and the running cluster say about the replicas, before any host is asked."""

import fcntl
import os
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from bft.common.config import ReplicaEntry
from bft.common.config.replica import load_replica
from bft.errors import ConfigurationError, EnvironmentFailure
from bft.ops.directory import ClusterDirectory, replicas_by_key
from bft.ops.founding.joining import expected_replicas
from bft.ops.machines.placement import refuse_if_in_pods
from bft.ops.status.observation import Observation, administrator_of, check_certificate, observe, open_present
from bft.storage.first_start import Marker
from bft_deploy.hosts import probe
from bft_deploy.hosts.plan import Replica
from bft_deploy.hosts.survey import KEY


class Inventory(NamedTuple):
    """The cluster at the beginning of a run."""

    cluster: ClusterDirectory
    observations: Sequence[Observation]
    entries: list[ReplicaEntry]  #: of all members, including the replicas that are joining
    own_replicas: dict[str, list[Replica]]  #: by host


def take_inventory(directory: Path) -> Inventory:
    """Lock a member's directory until the process ends, query the cluster, and find its replicas.  Raises BftError."""
    cluster = open_present(directory)
    refuse_if_in_pods(directory)
    _lock_until_exit(directory)
    observations = observe(cluster)
    entries = list(map(cluster.config.overrides.apply, expected_replicas(cluster.directory)))
    member = administrator_of(cluster).subject.member
    if any(entry.member == member for entry in cluster.config.replicas):
        check_certificate(cluster, observations)  # otherwise running replicas would seem to be down
    paths = replicas_by_key(cluster.directory)
    by_host: dict[str, list[Replica]] = {}
    for entry in entries:
        number = cluster.config.number_of(entry.public_key)
        if entry.member == member or number is None:
            answers = number is not None and observations[number].reachable
            replica = Replica(entry=entry, host=entry.peer.host, answers=answers, is_joining=number is None)
            by_host.setdefault(replica.host, []).append(_with_local_files(replica, paths.get(entry.public_key)))
    if not by_host:
        raise ConfigurationError(f"{member} has no replica; add one with `bft cluster reconfigure`")
    return Inventory(cluster, observations, entries, by_host)


def _lock_until_exit(directory: Path) -> None:
    try:
        fcntl.flock(os.open(directory, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise EnvironmentFailure(f"the installer is already running for {directory}; wait until it ends") from None


def _with_local_files(replica: Replica, local: Path | None) -> Replica:
    if local is None or not (local / KEY).exists():
        return replica
    if not Marker.of(local).is_unused:
        return replace(replica, local=local, has_run_here=True)
    config = load_replica(local, {})
    files = sorted(filter(Path.is_file, [*local.iterdir(), *local.glob("data/*")]))
    return replace(
        replica,
        local=local,
        digests={str(file.relative_to(local)): probe.sha256_of(file) for file in files},
        listens=(config.listen_peer, config.listen_client, config.listen_admin),
    )
