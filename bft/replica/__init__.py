"""The asyncio shell around the core, which runs one replica as a process."""

import bft.replica.logs  # noqa: F401 (imported first, because it controls what structlog loads)
from bft.replica.node import Node, ReplicaFactory, StateFactory
from bft.replica.run import run

__all__ = ["Node", "ReplicaFactory", "StateFactory", "run"]
