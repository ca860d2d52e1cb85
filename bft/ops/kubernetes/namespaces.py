"""Chooses the namespace of a cluster's objects, so that applying them cannot hurt pods that already run.

Two mistakes are prevented.  A restored cluster in the old cluster's namespace would replace the old Secrets and
Services.  A cluster in a second namespace would run each replica twice.
"""

import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from bft.config import ClusterConfig, ReplicaEntry, short_id
from bft.errors import ConfigurationError
from bft.ops.kubernetes.objects import to_label
from bft.ops.placement import Placement

_DEFAULT: Final = "default"
_NAMESPACE: Final = re.compile(r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?")


def note_restore(directory: Path, old_directory: Path, old: ClusterConfig) -> None:
    """Record in a restored cluster's directory which namespace the old cluster may still use.  Raises BftError."""
    taken = Placement.load(old_directory).namespace or min(_named_by(old.replicas), default=_DEFAULT)
    Placement(old_namespace=taken).save(directory)


def choose_namespace(
    cluster: str, replicas: Iterable[ReplicaEntry], placement: Placement, asked: str | None, *, anyway: bool
) -> str:
    """The namespace for the objects of `replicas`; empty for that of kubectl's context.  Raises ConfigurationError."""
    if asked is not None and not _NAMESPACE.fullmatch(asked):
        raise ConfigurationError(f'invalid namespace "{asked}": expected at most 63 of a-z 0-9 -')
    named = _named_by(replicas) | ({asked} if asked else set())
    if len(named) > 1:
        raise ConfigurationError(
            f"the replicas' hosts and --namespace name different namespaces ({', '.join(sorted(named))}): expected one"
        )
    if placement.in_pods:
        namespace = min(named, default=placement.namespace)
        if placement.namespace not in ("", namespace) and not anyway:
            raise ConfigurationError(
                f"the replicas run in the namespace {placement.namespace}, and would run a second time in {namespace}: "
                "leave out --namespace, or give --anyway if no pod of this cluster exists"
            )
        return namespace
    if not placement.old_namespace:
        return min(named, default="")
    namespace = min(named, default=to_label(short_id(cluster)))
    if namespace == placement.old_namespace and not anyway:
        raise ConfigurationError(
            f"this cluster was restored from one in the namespace {namespace}, whose Secrets and Services it would "
            "replace: use a new namespace, or give --anyway if the old cluster's objects and volumes are gone"
        )
    return namespace


def _named_by(replicas: Iterable[ReplicaEntry]) -> set[str]:
    """The namespaces in hosts such as bft-0.prod.svc."""
    hosts = [entry.peer.host.split(".") for entry in replicas]
    return {labels[1] for labels in hosts if labels[2:3] == ["svc"]}
