"""Advances a cluster to its next checkpoint, for operations that require a certified state."""

from collections.abc import Awaitable, Callable

from bft.common.config import ClusterConfig


async def advance_to_checkpoint(
    order_nothing: Callable[[], Awaitable[int]], cluster: ClusterConfig, *, spare: int = 0
) -> int:
    """Send no-op requests, one at a time, until a checkpoint is due, and return the checkpoint's sequence number.

    `order_nothing` sends one such request and returns the sequence number of its batch, as `Admin.order_nothing` does.
    The primary usually fills most of the gap with empty batches.  The last `spare` batches, at most one, are left to
    the caller.
    """
    interval = cluster.parameters.checkpoint_interval
    seq = await order_nothing()
    earliest = seq + spare
    due = earliest + -earliest % interval
    while seq + spare < due:
        seq = await order_nothing()
    return due
