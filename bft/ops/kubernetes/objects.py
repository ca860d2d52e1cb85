"""Building blocks shared by all Kubernetes objects of a cluster."""

import re
from base64 import b64encode
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from bft.errors import ConfigurationError

type Manifest = dict[str, Any]

NAME: Final = "app.kubernetes.io/name"
INSTANCE: Final = "app.kubernetes.io/instance"
VOLUME: Final = "/volume"  # where a pod's persistent volume is mounted
_DNS_LABEL: Final = re.compile(r"[a-z]([-a-z0-9]{0,61}[a-z0-9])?")
_USER: Final = 10001  # as in deploy/Dockerfile


@dataclass(frozen=True, slots=True)
class Files:
    """The files of a pod, which appear together in one directory."""

    public: Mapping[str, bytes]  #: for a ConfigMap
    private: Mapping[str, bytes]  #: for a Secret: the keys, and the certificates that have to change with them

    def objects(self, name: str, labels: dict[str, str]) -> list[Manifest]:
        texts = {file: content.decode() for file, content in self.public.items() if _is_text(content)}
        binaries = {file: content for file, content in self.public.items() if file not in texts}
        config_map = make_object("v1", "ConfigMap", name, labels, data=texts)
        if binaries:
            config_map["binaryData"] = _base64(binaries)
        return [config_map, make_object("v1", "Secret", name, labels, data=_base64(self.private))]


def _is_text(content: bytes) -> bool:
    try:
        return "\0" not in content.decode()
    except UnicodeDecodeError:
        return False


def _base64(files: Mapping[str, bytes]) -> dict[str, str]:
    return {file: b64encode(content).decode() for file, content in files.items()}


def make_object(version: str, kind: str, name: str, labels: dict[str, str], **content: Any) -> Manifest:
    """Build a Kubernetes object without a namespace."""
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name, "labels": labels}, **content}


def to_label(text: str) -> str:
    """Convert text for use in a name or label, which allows at most 63 characters from a-z 0-9 -."""
    return re.sub(r"[^-a-z0-9]", "-", text.lower())[-63:].strip("-")


def is_dns_label(name: str) -> bool:
    """Check whether the name is valid for a Service."""
    return _DNS_LABEL.fullmatch(name) is not None


def check_namespace(name: str) -> None:
    """Raise ConfigurationError unless the name is valid for a namespace."""
    if not re.fullmatch(r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?", name):
        raise ConfigurationError(
            f'invalid namespace "{name}": expected at most 63 characters from a-z 0-9 -, with no "-" at either end'
        )


def labels_of(cluster: str, component: str = "bft") -> dict[str, str]:
    """Return the labels of a component's objects.  The disruption budget relies on only replicas being named `bft`."""
    return {NAME: component, INSTANCE: to_label(cluster)}


def container(name: str, image: str, *, files_at: str, has_volume: bool, **fields: Any) -> Manifest:
    """Build an unprivileged container that can write only to /tmp and to its volume.  Raises ConfigurationError."""
    if not re.fullmatch(r"\S+", image):
        raise ConfigurationError(f'invalid image "{image}": expected an image name such as registry.example/bft:1')
    mounts: list[Manifest] = [
        {"name": "files", "mountPath": files_at, "readOnly": True},
        {"name": "tmp", "mountPath": "/tmp"},  # noqa: S108 (the pod's own)
    ]
    if has_volume:
        mounts.append({"name": "volume", "mountPath": VOLUME})
    restricted = {"allowPrivilegeEscalation": False, "readOnlyRootFilesystem": True, "capabilities": {"drop": ["ALL"]}}
    return {"name": name, "image": image, **fields, "securityContext": restricted, "volumeMounts": mounts}


def pod(name: str, only: Manifest, *, volumes: Sequence[Manifest] = (), **fields: Any) -> Manifest:
    """Build the specification of a pod that uses the `Files` called `name`.

    The files are mounted rather than copied, so that the kubelet can update them in a running pod.
    """
    sources = [{"configMap": {"name": name}}, {"secret": {"name": name}}]
    return {
        "automountServiceAccountToken": False,
        "enableServiceLinks": False,
        "terminationGracePeriodSeconds": 20,
        "securityContext": {
            "runAsNonRoot": True,
            "runAsUser": _USER,
            "runAsGroup": _USER,
            "fsGroup": _USER,
            "fsGroupChangePolicy": "OnRootMismatch",
            "seccompProfile": {"type": "RuntimeDefault"},
        },
        **fields,
        "containers": [only],
        "volumes": [
            {"name": "files", "projected": {"sources": sources, "defaultMode": 0o440}},
            {"name": "tmp", "emptyDir": {}},
            *volumes,
        ],
    }


def spread(labels: dict[str, str]) -> list[Manifest]:
    """Return constraints that spread the pods with these labels across zones and nodes where possible."""
    return [
        {
            "maxSkew": 1,
            "topologyKey": key,
            "whenUnsatisfiable": "ScheduleAnyway",
            "labelSelector": {"matchLabels": labels},
        }
        for key in ("topology.kubernetes.io/zone", "kubernetes.io/hostname")
    ]


def probe(path: str, **timing: int) -> Manifest:
    """Build an HTTP probe for the container's `admin` port."""
    return {"httpGet": {"path": path, "port": "admin"}, **timing}


def claim(storage: str) -> Manifest:
    """Build the specification of a persistent volume claim.  Raises ConfigurationError if the size is invalid."""
    if not re.fullmatch(r"[1-9][0-9]*(\.[0-9]+)?[MGTP]i?", storage):
        raise ConfigurationError(f'invalid size "{storage}": expected a quantity such as 16Gi')
    return {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": storage}}}


def stateful_set(name: str, labels: dict[str, str], specification: Manifest, storage: str, **fields: Any) -> Manifest:
    """Build a StatefulSet with one pod and a volume.  Unlike a Deployment, a StatefulSet never runs a pod twice."""
    spec = {
        "serviceName": name,
        "replicas": 1,
        **fields,
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": specification},
        "volumeClaimTemplates": [{"metadata": {"name": "volume"}, "spec": claim(storage)}],
    }
    return make_object("apps/v1", "StatefulSet", name, labels, spec=spec)
