"""Wait until a replica in this process ends its epoch."""

from dataclasses import replace

from bft.common.config.replica import ReplicaConfig
from bft.common.proofs.epochs import Epochs
from bft.replica.inheritance import Ending, Inheritance, Next
from bft.replica.node import Node


async def ending(node: Node) -> Ending:
    """Serve until the epoch is over."""
    node.bind()
    over = await node.run()
    await node.close()
    assert over.next is Next.EPOCH
    return over


def restarted(config: ReplicaConfig, epochs: Epochs) -> Inheritance:
    """What a node in a new process begins with."""
    return replace(Inheritance.of(config), epochs=epochs)
