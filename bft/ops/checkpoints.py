"""Advances a cluster to its next checkpoint, for operations that require a certified state."""

from bft.client.admin import Admin
from bft.config import ClusterConfig


async def advance_to_checkpoint(admin: Admin, cluster: ClusterConfig) -> int:
    """Send no-op requests until a checkpoint is due, and return the checkpoint's sequence number."""
    interval = cluster.parameters.checkpoint_interval
    seq = await admin.order_nothing()
    due = -(-seq // interval) * interval
    while seq < due:
        seq = await admin.order_nothing()
    return due
