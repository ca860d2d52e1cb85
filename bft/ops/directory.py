"""A cluster's directory: where each file is, and which replicas are on this machine.

DIR/cluster.toml, ca.crt      public; the same bytes in every replica's directory
DIR/ca/                       the CA with its key, which stays on the administrator's machine
DIR/clients/NAME/             client.crt, client.key of one client or administrator
DIR/replica-N/                everything that replica N needs, and nothing more
"""

from dataclasses import dataclass
from pathlib import Path
from typing import Final

from bft.config import Address, ClusterConfig, load_replica
from bft.errors import BftError, EnvironmentFailure
from bft.proofs.epochs import load_epochs

CLUSTER_FILE: Final = "cluster.toml"
CA_FILE: Final = "ca.crt"
CA_DIRECTORY: Final = "ca"
CLIENTS: Final = "clients"


def replica_directory(cluster: Path, replica: int) -> Path:
    """Where the files of a replica are."""
    return cluster / f"replica-{replica}"


@dataclass(frozen=True, slots=True)
class ClusterDirectory:
    """A cluster's directory, with the cluster's configuration."""

    directory: Path
    config: ClusterConfig  # of the current epoch, as far as the local files show

    @classmethod
    def open(cls, directory: Path) -> "ClusterDirectory":
        """Read DIR/cluster.toml.  Raises ConfigurationError or EnvironmentFailure."""
        if not directory.is_dir():
            trouble = "is no directory" if directory.exists() else "no such directory"
            raise EnvironmentFailure(f"{directory}: {trouble}; `bft cluster init` makes a cluster's")
        return cls(directory, load_epochs(directory).current)

    @property
    def local(self) -> list[int]:
        """The local replicas: the replicas with a directory here."""
        return [entry.id for entry in self.config.replicas if self.replica(entry.id).is_dir()]

    def replica(self, replica: int) -> Path:
        return replica_directory(self.directory, replica)

    def select(self, replica: int | None) -> list[int]:
        """The local replicas that a command is about: `replica`, or all. Raises EnvironmentFailure."""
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
        if self.replica(replica).is_dir():
            try:
                return load_replica(self.replica(replica), {}).listen_admin
            except BftError:  # the replica cannot start with such a file, and reports the reason at startup
                pass
        return self.config.replicas[replica].admin
