"""The Kubernetes objects that run a cluster, for `bft cluster kubernetes`.

Every replica has a separate Secret, Service and StatefulSet, so that no pod can read the key of another replica. The
Services have the host names of the replicas (`bft cluster init --host bft-0 --host bft-1 ...`).
"""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any, Final

from bft.config import ClusterConfig, ReplicaEntry, read_file
from bft.errors import ConfigurationError

Manifest = dict[str, Any]

_FILES: Final = ("ca.crt", "cluster.toml", "replica.crt", "replica.key", "replica.toml")
_LABEL: Final = re.compile(r"[a-z]([-a-z0-9]{0,61}[a-z0-9])?")
_USER: Final = 10001  # as in deploy/Dockerfile
# In the data of a replica that joined later: the epoch-change proofs from cluster.toml to the epoch of the join.
_EPOCHS: Final = "cluster.epochs"
# Only the owner may read a key, and a Secret's files belong to root.  A replica without a WAL is marked as starting for
# the first time.  If the old volume was lost instead, the peers report the replica's earlier votes.
_PREPARE: Final = f"""\
install -m 600 /secret/* /replica/
ls /volume/data/base-* > /dev/null 2>&1 || touch /replica/first-start
if [ -e /secret/{_EPOCHS} ] && [ ! -e /volume/data/{_EPOCHS} ]; then
    mkdir -p -m 700 /volume/data
    mv /replica/{_EPOCHS} /volume/data/
fi
"""


def manifests(config: ClusterConfig, directories: Mapping[ReplicaEntry, Path], *, image: str, storage: str) -> Manifest:
    """All objects of a cluster as a single List, with the replicas' keys from `directories`.

    `storage` is the size of each replica's volume, as in "10Gi".  Raises ConfigurationError or EnvironmentFailure.
    """
    if config.genesis_root is not None:
        raise ConfigurationError(
            "the state that a restored cluster begins with does not fit into a Secret: run it without Kubernetes"
        )
    labels = {"app.kubernetes.io/name": "bft", "app.kubernetes.io/instance": _label(config.cluster.lower())}
    items = [_disruption_budget(len(directories), labels), _network_policy(config.replicas[0], labels)]
    for entry, replica_dir in directories.items():
        name = _service_name(entry, directories)
        own = labels | {"bft/replica": str(entry.id)}
        files = {file: read_file(replica_dir / file) for file in _FILES}
        if (replica_dir / "data" / _EPOCHS).exists():
            files[_EPOCHS] = read_file(replica_dir / "data" / _EPOCHS)
        items += [
            _object("v1", "Secret", name, own, data={file: b64encode(data).decode() for file, data in files.items()}),
            _service(name, entry, own),
            _stateful_set(name, entry, own, labels, image=image, storage=storage),
        ]
    return {"apiVersion": "v1", "kind": "List", "items": items}


def _object(version: str, kind: str, name: str, labels: dict[str, str], **content: Any) -> Manifest:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name, "labels": labels}, **content}


def _label(text: str) -> str:
    """Text as part of a name or label: at most 63 of a-z 0-9 -."""
    return re.sub(r"[^-a-z0-9]", "-", text)[-63:].strip("-")


def _service_name(entry: ReplicaEntry, replicas: Collection[ReplicaEntry]) -> str:
    """The first label of the host name that the peers dial."""
    name = entry.peer.host.partition(".")[0]
    if not _LABEL.fullmatch(name) or len({other.peer.host for other in replicas}) < len(replicas):
        raise ConfigurationError(
            f"replica {entry.id} is reached at {entry.peer.host}, and Kubernetes needs a name of its own for each: "
            "make the cluster with `--host bft-0 --host bft-1 ...`"
        )
    return name


def _service(name: str, entry: ReplicaEntry, labels: dict[str, str]) -> Manifest:
    """Resolves to the pod's address even before the replica is ready, because replicas need each other to get ready."""
    spec = {
        "clusterIP": "None",
        "publishNotReadyAddresses": True,
        "selector": labels,
        "ports": [{"name": port, "port": number} for port, number in _ports(entry).items()],
    }
    return _object("v1", "Service", name, labels, spec=spec)


def _ports(entry: ReplicaEntry) -> dict[str, int]:
    return {"peer": entry.peer.port, "client": entry.client.port, "admin": entry.admin.port}


def _disruption_budget(replicas: int, labels: dict[str, str]) -> Manifest:
    """At most one replica is drained at a time, and none if the remaining replicas could not make progress."""
    spec = {"maxUnavailable": int(replicas > 3), "selector": {"matchLabels": labels}}
    return _object("policy/v1", "PodDisruptionBudget", labels["app.kubernetes.io/instance"], labels, spec=spec)


def _network_policy(entry: ReplicaEntry, labels: dict[str, str]) -> Manifest:
    """Opens the peer port to replicas, the client port to all, and the admin port to this namespace."""
    ports = _ports(entry)
    replicas = {"podSelector": {"matchLabels": labels}}
    spec = {
        "podSelector": {"matchLabels": labels},
        "policyTypes": ["Ingress"],
        "ingress": [
            {"from": [replicas], "ports": [{"port": ports["peer"]}]},
            {"ports": [{"port": ports["client"]}]},
            {"from": [{"podSelector": {}}], "ports": [{"port": ports["admin"]}]},
        ],
    }
    return _object("networking.k8s.io/v1", "NetworkPolicy", labels["app.kubernetes.io/instance"], labels, spec=spec)


def _stateful_set(
    name: str, entry: ReplicaEntry, own: dict[str, str], labels: dict[str, str], *, image: str, storage: str
) -> Manifest:
    """A single pod. Unlike a Deployment, a StatefulSet never runs a pod twice, which would make a Byzantine replica."""
    ports = _ports(entry)
    files = {"name": "files", "mountPath": "/replica"}
    volume = {"name": "volume", "mountPath": "/volume"}
    restricted = {
        "allowPrivilegeEscalation": False,
        "readOnlyRootFilesystem": True,
        "capabilities": {"drop": ["ALL"]},
    }
    alive = {"httpGet": {"path": "/healthz", "port": "admin"}, "periodSeconds": 10}
    replica = {
        "name": "replica",
        "image": image,
        "env": [
            {"name": "BFT_DATA", "value": "/volume/data"},
            *({"name": f"BFT_LISTEN_{port.upper()}", "value": f"0.0.0.0:{number}"} for port, number in ports.items()),
        ],
        "ports": [{"name": port, "containerPort": number} for port, number in ports.items()],
        "startupProbe": alive | {"failureThreshold": 180},  # a replica does not answer while loading data
        "livenessProbe": alive | {"timeoutSeconds": 10, "failureThreshold": 6},
        "resources": {"requests": {"cpu": "500m", "memory": "1Gi"}, "limits": {"memory": "6Gi"}},
        "securityContext": restricted,
        "volumeMounts": [files, volume],
    }
    prepare = {
        "name": "prepare",
        "image": image,
        "command": ["sh", "-euc", _PREPARE],
        "securityContext": restricted,
        "volumeMounts": [files, volume, {"name": "secret", "mountPath": "/secret", "readOnly": True}],
    }
    pod = {
        "automountServiceAccountToken": False,
        "enableServiceLinks": False,
        "terminationGracePeriodSeconds": 20,
        "securityContext": {
            "runAsNonRoot": True,
            "runAsUser": _USER,
            "runAsGroup": _USER,
            "fsGroup": _USER,
            "seccompProfile": {"type": "RuntimeDefault"},
        },
        "topologySpreadConstraints": [  # two replicas of one machine fail together
            {
                "maxSkew": 1,
                "topologyKey": "kubernetes.io/hostname",
                "whenUnsatisfiable": "ScheduleAnyway",
                "labelSelector": {"matchLabels": labels},
            }
        ],
        "initContainers": [prepare],
        "containers": [replica],
        "volumes": [
            {"name": "secret", "secret": {"secretName": name, "defaultMode": 0o440}},
            {"name": "files", "emptyDir": {"medium": "Memory"}},
        ],
    }
    claim = {
        "metadata": {"name": "volume"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": storage}}},
    }
    spec = {
        "serviceName": name,
        "replicas": 1,
        # A change applies at the pod's next start.  Otherwise a single `kubectl apply` could stop all replicas.
        "updateStrategy": {"type": "OnDelete"},
        "selector": {"matchLabels": own},
        "template": {"metadata": {"labels": own}, "spec": pod},
        "volumeClaimTemplates": [claim],
    }
    return _object("apps/v1", "StatefulSet", name, own, spec=spec)
