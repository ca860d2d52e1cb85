"""The greetings with which a connection begins."""

from pathlib import Path

from bft.common.codec import Hello, encode_frame
from bft.common.config import load_cluster
from bft.common.config.first_values import first_values
from bft_crypto.certificates import Role
from tests.helpers.nodes.cluster import (
    replica_identity,
)

CLUSTER = "test-0badcafe"


def hello_of(directory: Path, replica: int) -> bytes:
    name = replica_identity(directory, replica).subject.name
    return encode_frame(Hello(CLUSTER, 0, Role.REPLICA, name, first_values(load_cluster(directory))))
