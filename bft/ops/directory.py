"""A member's directory: where each file is, and which replicas are on this machine.

The files are::

    DIR/cluster.toml              public; the same bytes everywhere
    DIR/cluster.epochs            public; the epoch-change proofs that this machine has seen
    DIR/NAME.card, ca.crt         public; the card that the member began with, and the member's CA for etcd's clients
    DIR/administrator.key         signs the member's cards, proposals and approvals; stays on this machine
    DIR/kubernetes.toml           exists if the replicas run in pods, or the cluster was restored
    DIR/ca/                       the member's CA with its key; stays on this machine
    DIR/clients/NAME/             client.crt, client.key of one client
    DIR/replica-N/                everything that one replica needs, and nothing more
"""

from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from bft.config import Address, ClusterConfig, load_replica
from bft.errors import BftError, EnvironmentFailure
from bft.ops.placement import Placement
from bft.proofs.epochs import KNOWN_EPOCHS, Epochs, load_epochs, store_beside
from bft_crypto.certificates import Certificate, InvalidCertificate

CLUSTER_FILE: Final = "cluster.toml"
CA_FILE: Final = "ca.crt"
CA_DIRECTORY: Final = "ca"
NEXT_CA_DIRECTORY: Final = "ca-next"  # until the members have approved the CA
OLD_CA_DIRECTORY: Final = "ca-old"  # while the clients get certificates of the new CA
ADMINISTRATOR_KEY: Final = "administrator.key"
NEXT_ADMINISTRATOR_KEY: Final = "administrator-next.key"  # until the members have approved the key
CLIENTS: Final = "clients"
REPLICA_CERTIFICATE: Final = "replica.crt"


def replica_directory(cluster: Path, replica: int | str) -> Path:
    """Where the files of a new replica go."""
    return cluster / f"replica-{replica}"


def replicas_by_key(directory: Path) -> dict[bytes, Path]:
    """The directory of each replica here, whether or not it is part of the cluster."""
    found: dict[bytes, Path] = {}
    for path in sorted(directory.glob(f"replica-*/{REPLICA_CERTIFICATE}")):
        with suppress(InvalidCertificate, OSError):  # the replica says what is wrong, when it starts
            found.setdefault(Certificate.from_pem(path.read_bytes()).public_key.raw, path.parent)
    return found


def local_epochs(directory: Path) -> Epochs:
    """The epochs as far as the directory or a replica in it knows them.  Raises BftError."""
    epochs = load_epochs(directory)
    store = store_beside(directory)
    for path in directory.glob(f"replica-*/data/{KNOWN_EPOCHS}"):
        with suppress(BftError, OSError):
            if not store.exists() or path.stat().st_size > store.stat().st_size:
                known = Epochs.load(epochs.configs[0], path)
                if known.current.epoch > epochs.current.epoch:
                    epochs = known
                    epochs.save(store)
    return epochs


@dataclass(frozen=True, slots=True)
class ClusterDirectory:
    """A member's directory, with the cluster's configuration."""

    directory: Path
    config: ClusterConfig  #: of the current epoch, as far as the local files show
    administrator: Path | None = None  #: the identity that asks remote replicas; None: the first administrator's here

    @classmethod
    def open(cls, directory: Path) -> "ClusterDirectory":
        """Read the files; `bft.ops.status.observation.open_present` also asks the replicas.  Raises BftError."""
        if not directory.is_dir():
            trouble = "is no directory" if directory.exists() else "no such directory"
            raise EnvironmentFailure(f"{directory}: {trouble}; `bft cluster init` makes a cluster's")
        return cls(directory, local_epochs(directory).current)

    @property
    def is_in_pods(self) -> bool:
        """Whether the replicas that have a directory here run on Kubernetes."""
        return Placement.load(self.directory).in_pods

    @property
    def local(self) -> list[int]:
        """The replicas that run on this machine, if at all."""
        if self.is_in_pods:
            return []
        return [number for number, path in enumerate(self._paths()) if path.is_dir()]

    @property
    def outsiders(self) -> list[Path]:
        """The directories of replicas that wait to be added, or were removed."""
        return [path for key, path in replicas_by_key(self.directory).items() if key not in self.config.replica_keys]

    def replica(self, replica: int) -> Path:
        """Where the files of a replica are, or would be.  A directory keeps its name when the number changes."""
        paths = self._paths()
        return paths[replica] if replica < len(paths) else replica_directory(self.directory, replica)

    def _paths(self) -> list[Path]:
        found = replicas_by_key(self.directory)
        paths = []
        for entry in self.config.replicas:
            usual = replica_directory(self.directory, entry.id)
            absent = replica_directory(self.directory, entry.public_key.hex()[:8]) if usual in found.values() else usual
            paths.append(found.get(entry.public_key, absent))
        return paths

    def select(self, replica: int | None) -> list[int]:
        """The local replicas that a command is about: `replica`, or all. Raises EnvironmentFailure."""
        if self.is_in_pods:
            raise EnvironmentFailure(
                f"the replicas of {self.directory} run on Kubernetes, and this command is for processes on this "
                "machine: use kubectl, as in `kubectl get pods` and `kubectl logs POD`"
            )
        local = self.local
        if replica is None:
            if not local:
                raise EnvironmentFailure(
                    f"{self.directory}: no replica's files are here; `bft replica run` starts one where they are"
                )
            return local
        if replica not in local:
            raise EnvironmentFailure(f"{self.replica(replica)}: no such directory: replica {replica} is not here")
        return [replica]

    def admin_address(self, replica: int) -> Address:
        """The address of a replica's admin port: the listen address of a local replica, otherwise as advertised."""
        if replica in self.local:
            try:
                return load_replica(self.replica(replica), {}).listen_admin
            except BftError:  # the replica cannot start with such a file, and reports the reason at startup
                pass
        return self.config.replicas[replica].admin
