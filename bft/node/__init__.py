"""The asyncio shell around the core, which runs one replica as a process."""

import bft.node.logs  # noqa: F401 (imported first, because it controls what structlog loads)
from bft.node.node import Node, ReplicaFactory, StateFactory
from bft.node.run import run

__all__ = ["Node", "ReplicaFactory", "StateFactory", "run"]
