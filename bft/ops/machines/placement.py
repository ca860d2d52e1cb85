"""Reads and writes `kubernetes.toml`, which records whether a member's replicas run in pods, and in which namespace.

The directories of such replicas, including their keys, stay with the administrator.  The file prevents commands from
mistaking them for local replicas and from starting a second process with a pod's key.
"""

from collections.abc import Iterable
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final, Self

import tomli_w

from bft.common.config import ClusterConfig, ReplicaEntry
from bft.common.config.table import Table, read_toml
from bft.errors import EnvironmentFailure
from bft_crypto import files

FILE_NAME: Final = "kubernetes.toml"
_HEADER: Final = "# Written by `bft cluster kubernetes` and `bft restore`: see the manual's Kubernetes page\n"


@dataclass(frozen=True, slots=True, kw_only=True)
class Placement:
    """The contents of `kubernetes.toml`.  The defaults apply to a directory without that file."""

    in_pods: bool = False  #: whether the Kubernetes objects have been generated
    namespace: str = ""  #: the namespace of the objects, or empty for that of kubectl's context
    old_namespace: str = ""  #: the namespace of the cluster from which this one was restored
    options: tuple[str, ...] = ()  #: some of the options with which the objects were last generated

    @classmethod
    def load(cls, directory: Path) -> Self:
        """Read the file in `directory`, if it exists.  Raises ConfigurationError or EnvironmentFailure."""
        path = directory / FILE_NAME
        if not path.exists():
            return cls()
        table = Table(read_toml(path), str(path), ("in_pods", "namespace", "old_namespace", "options"))
        options = tuple(table.texts("options")) if "options" in table else ()
        names = {key: table.text(key) for key in ("namespace", "old_namespace") if key in table}
        return cls(in_pods=table.flag("in_pods", default=False), options=options, **names)

    def save(self, directory: Path) -> None:
        """Write the file in `directory` if its contents have changed.  Raises OSError."""
        if self != self.load(directory):
            values = {key: value for key, value in asdict(self).items() if value}
            files.replace(directory / FILE_NAME, (_HEADER + tomli_w.dumps(values)).encode(), mode=0o644)


def refuse_if_in_pods(directory: Path) -> None:
    """Raise EnvironmentFailure if the replicas in this member's directory run on Kubernetes."""
    if Placement.load(directory).in_pods:
        raise EnvironmentFailure(
            f"the replicas of {directory} run on Kubernetes, and a second process with a pod's key would be a faulty "
            f"replica; use kubectl instead, and remove {directory / FILE_NAME} only if no pod of this cluster exists"
        )


def note_restore(directory: Path, old_directory: Path, old: ClusterConfig) -> None:
    """Record in a restored cluster's directory which namespace the old cluster may still use.  Raises BftError."""
    taken = Placement.load(old_directory).namespace or min(namespaces_of(old.replicas), default="default")
    Placement(old_namespace=taken).save(directory)


def namespaces_of(replicas: Iterable[ReplicaEntry]) -> set[str]:
    """Return the namespaces that appear in host names such as bft-0.prod.svc."""
    hosts = [entry.peer.host.split(".") for entry in replicas]
    return {labels[1] for labels in hosts if labels[2:3] == ["svc"]}
