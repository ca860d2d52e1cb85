"""The dashboard's figures, from the statuses of real replicas."""

import time
from collections.abc import Sequence
from typing import Any

from bft.client import connect
from bft.client.admin import Admin
from bft.governance.pending_commands import CommandKind
from bft.governance.policy import PolicyChange
from bft.ops.dashboard.figures import Figures
from bft.ops.descriptions.commands import identifier
from bft.replica.node import Node
from bft_crypto.keys import PrivateKey
from tests.helpers.nodes.cluster import home_of, make_cluster, running_cluster
from tests.helpers.nodes.fake_replicas import until
from tests.helpers.status.reports import up


def shown(nodes: Sequence[Node]) -> dict[str, Any]:
    """The figures of a dashboard that starts now."""
    return Figures().update([up(node.core.id, **node.status()) for node in nodes])


async def test_a_newly_started_dashboard_shows_earlier_batches_and_open_proposals(tmp_path):
    make_cluster(tmp_path, members=("north", "south"), threshold=2)
    home, began = home_of(tmp_path, "north"), time.monotonic()
    key = PrivateKey.load(home / "administrator.key")
    async with running_cluster(tmp_path) as nodes, connect(home, identity="admin", timeout=60) as client:
        admin, change = Admin(client), PolicyChange(0, (), (("role", "auditor"),)).encode()
        proposal = await admin.propose(CommandKind.POLICY, change, key)
        await until(lambda: [each["id"] for each in shown(nodes)["proposals"]] == [identifier(proposal)])
        await admin.reject(proposal, key)
        await until(lambda: shown(nodes)["proposals"] == [])
        await until(lambda: any(point["longest_latency_us"] for point in shown(nodes)["points"]))
        assert all(point["longest_latency_us"] / 1e6 < time.monotonic() - began for point in shown(nodes)["points"])
