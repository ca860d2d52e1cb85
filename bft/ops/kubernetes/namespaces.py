"""Chooses the namespace of a cluster's objects, so that applying them cannot hurt pods that already run.

Two mistakes are prevented.  A cluster with the names of another one, such as a restored cluster, would replace that
one's Secrets and Services.  A cluster in a second namespace would run each replica twice.  The member's directory
reveals most such cases, and kubectl is asked about the rest if it can be.
"""

from collections.abc import Iterable
from pathlib import Path
from typing import Final

from bft.config import ClusterConfig, ReplicaEntry, short_id
from bft.errors import ConfigurationError, EnvironmentFailure
from bft.ops.kubernetes.kubectl import Kubectl
from bft.ops.kubernetes.objects import check_namespace, to_label
from bft.ops.placement import Placement

_DEFAULT: Final = "default"


def note_restore(directory: Path, old_directory: Path, old: ClusterConfig) -> None:
    """Record in a restored cluster's directory which namespace the old cluster may still use.  Raises BftError."""
    taken = Placement.load(old_directory).namespace or min(_named_by(old.replicas), default=_DEFAULT)
    Placement(old_namespace=taken).save(directory)


def choose_namespace(
    cluster: str, replicas: Iterable[ReplicaEntry], placement: Placement, asked: str | None, *, anyway: bool
) -> str:
    """The namespace for the objects of `replicas`; empty for that of kubectl's context.  Raises ConfigurationError."""
    if asked is not None:
        check_namespace(asked)
    named = _named_by(replicas) | ({asked} if asked else set())
    if len(named) > 1:
        raise ConfigurationError(
            f"the replicas' hosts and --namespace name different namespaces ({', '.join(sorted(named))}): expected one"
        )
    if placement.in_pods:
        namespace = min(named, default=placement.namespace)
        if placement.namespace not in ("", namespace) and not anyway:
            raise ConfigurationError(
                f"the objects were generated for the namespace {placement.namespace}, and each replica could run a "
                f"second time in {namespace}: "
                "leave out --namespace, or give --anyway if no pod of this cluster exists"
            )
        return namespace
    if not placement.old_namespace:
        return min(named, default="")
    namespace = min(named, default=to_label(short_id(cluster)))
    if namespace == placement.old_namespace and not anyway:
        raise ConfigurationError(
            f"this cluster was restored from one in the namespace {namespace}, whose Secrets and Services it would "
            "replace: use a new namespace, by restoring again with `--host bft-0.NEW.svc ...` if the hosts name it; "
            "give --anyway only if the old cluster's objects and volumes are gone"
        )
    return namespace


def confirm_namespace(cluster: str, namespace: str, names: Iterable[str], *, anyway: bool) -> str:
    """Look at the Services that exist, if kubectl can.  Raises ConfigurationError if any of `names` is another's.

    Returns the namespace.  If it was empty and the cluster runs in that of kubectl's context, it is now known.
    """
    try:
        existing = Kubectl(cluster, namespace).services()
    except EnvironmentFailure:  # the objects may be meant for Git, or for another machine
        return namespace
    for name in existing.keys() & set(names):
        service = existing[name]
        if service.instance == to_label(cluster):
            namespace = service.namespace
        elif not anyway:
            raise ConfigurationError(
                f"the Service {name} in the namespace {service.namespace} belongs to "
                f"{service.instance or 'something else'}, and applying these objects would replace it: use a namespace "
                "of its own for each cluster, or give --anyway if kubectl's context is not where they will go"
            )
    return namespace


def _named_by(replicas: Iterable[ReplicaEntry]) -> set[str]:
    """The namespaces in hosts such as bft-0.prod.svc."""
    hosts = [entry.peer.host.split(".") for entry in replicas]
    return {labels[1] for labels in hosts if labels[2:3] == ["svc"]}
