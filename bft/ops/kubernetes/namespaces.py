"""Chooses the namespace for a cluster's objects so that applying them cannot harm pods that are already running.

This prevents two mistakes.  A cluster that uses the same names as another, such as a restored cluster, would replace
the other's Secrets and Services.  A cluster applied to a second namespace would run each replica twice.  The member's
directory reveals most such cases, and kubectl is consulted about the rest if it is available.
"""

from collections.abc import Iterable

from bft.common.config import ReplicaEntry, short_id
from bft.errors import ConfigurationError, EnvironmentFailure
from bft.ops.kubernetes.kubectl import Kubectl
from bft.ops.kubernetes.objects import check_namespace, to_label
from bft.ops.machines.placement import Placement, namespaces_of


def choose_namespace(
    cluster: str, replicas: Iterable[ReplicaEntry], placement: Placement, asked: str | None, *, anyway: bool
) -> str:
    """Choose the namespace for the objects of `replicas`.

    An empty result stands for the namespace of kubectl's context.  Raises ConfigurationError.
    """
    if asked is not None:
        check_namespace(asked)
    named = namespaces_of(replicas) | ({asked} if asked else set())
    if len(named) > 1:
        raise ConfigurationError(
            f"the replicas' hosts and --namespace refer to different namespaces ({', '.join(sorted(named))}); "
            "they must all use the same one"
        )
    if placement.in_pods:
        namespace = min(named, default=placement.namespace)
        if placement.namespace not in ("", namespace) and not anyway:
            raise ConfigurationError(
                f"the objects were generated for the namespace {placement.namespace}, so each replica could run a "
                f"second time in {namespace}; omit --namespace, or pass --anyway if no pod of this cluster exists"
            )
        return namespace
    if not placement.old_namespace:
        return min(named, default="")
    namespace = min(named, default=to_label(short_id(cluster)))
    if namespace == placement.old_namespace and not anyway:
        raise ConfigurationError(
            f"this cluster was restored from one in the namespace {namespace}, whose Secrets and Services it would "
            "replace; use a new namespace (if the hosts contain it, restore again with `--host bft-0.NEW.svc ...`), "
            "and pass --anyway only if the old cluster's objects and volumes are gone"
        )
    return namespace


def confirm_namespace(cluster: str, namespace: str, names: Iterable[str], *, anyway: bool) -> str:
    """Check with kubectl, if possible, that none of the Services in `names` belongs to something else.

    Returns the namespace.  If it was empty and the cluster already runs in the namespace of kubectl's context, that
    namespace is returned.  Raises ConfigurationError if there is a conflict.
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
                f"{service.instance or 'something else'}, and applying these objects would replace it; use a separate "
                "namespace for each cluster, or pass --anyway if you will apply them in a different kubectl context"
            )
    return namespace
