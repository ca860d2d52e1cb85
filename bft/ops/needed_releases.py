"""Checks that this Python environment can load every release with which a replica would execute after a start."""

import os
from collections.abc import Sequence
from pathlib import Path

from bft.common.config.replica import ReplicaConfig, load_replica
from bft.errors import ConfigurationError, EnvironmentFailure
from bft.protocol.contract.loader import ServiceNotFound
from bft.releases.inspection import inspect_release
from bft.releases.kept import find_by_digest
from bft.releases.search_path import RELEASE_PATH
from bft.replica.local_releases import folders_of, inspect_installed
from bft.storage.release_note import ReleaseNote


def check_loadable(service: str, directories: Sequence[Path], *, overriding: bool = False) -> None:
    """Raise ConfigurationError unless the installed service and all releases that these replicas need can be loaded."""
    replicas = [load_replica(directory) for directory in directories]
    try:
        if replicas and replicas[0].cluster.service == service:
            installed = inspect_installed(replicas[0])[0].release
        else:
            installed = inspect_release(service, is_confined=False).release
    except ServiceNotFound as error:
        raise ConfigurationError(str(error)) from error
    if installed is not None:
        check_needed_releases(replicas, installed.digest, overriding=overriding)


def check_needed_releases(
    replicas: Sequence[ReplicaConfig],
    installed: str,
    *,
    overriding: bool = False,
    in_force: str = "",
) -> None:
    """Raise ConfigurationError if these replicas need a release, besides the `installed` one, that cannot be loaded.

    With `overriding`, the installed release is about to replace the one in force.  `in_force` is the digest that the
    cluster reports, if it was asked.
    """
    loadable = set()
    for config in replicas:
        cluster = config.cluster
        if config.data.exists() and not os.access(config.data, os.R_OK | os.X_OK):
            raise EnvironmentFailure(f"cannot read {config.data}; run this as the user that owns the replica")
        note = ReleaseNote.read(config.data, installed)
        if overriding and note.in_force:
            note = note.overriding(note.in_force, installed)
        for digest in sorted(note.executed_after_start - {installed}):
            release = find_by_digest(cluster.service, digest, folders_of(config))
            if release is None and digest == in_force:
                raise ConfigurationError(
                    f"nothing was changed: replica {config.id} would not find the release in force, {digest[:12]}; add "
                    f"it to {RELEASE_PATH}"
                )
            if release is None:  # the replica is lagging, and fetches a later state instead
                continue
            if digest in loadable:
                continue
            try:
                inspect_release(cluster.service, release, options=cluster.service_options)
            except ServiceNotFound as error:
                raise ConfigurationError(
                    f"nothing was changed: replica {config.id} needs the release {digest[:12]} and its libraries until "
                    f"it has saved a checkpoint under a later one: {error}"
                ) from error
            loadable.add(digest)
