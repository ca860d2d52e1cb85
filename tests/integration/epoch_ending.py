"""Wait until a replica in this process ends its epoch."""

import pytest

from bft.replica import Node
from bft.replica.node import NextEpoch


async def ending(node: Node) -> NextEpoch:
    """Serve until the epoch is over."""
    node.bind()
    with pytest.raises(ExceptionGroup) as group:
        await node.run()
    await node.close()
    (over,) = group.value.exceptions
    assert isinstance(over, NextEpoch)
    return over
