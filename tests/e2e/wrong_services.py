"""Services that read the wrong clock, and a cluster that they halt."""

import bft
from tests.helpers.processes.cluster import ProcessCluster, wait_until
from tests.helpers.processes.shop import WINDOW

BY_LOCAL_CLOCK = "self.refunded.put(ctx, item, library.time_ns())"
BY_AGREED_CLOCK = "self.refunded.put(ctx, item, ctx.time_ns)"
HALTED_AT = WINDOW // 2 + WINDOW  # the first call comes after the first checkpoint, which is therefore stable


def executed(cluster: ProcessCluster) -> list[int]:
    return [replica["last_executed"] for replica in cluster.status()["replicas"]]


def halt(cluster: ProcessCluster) -> int:
    """Refund once, and sell until the window is used up.  Return the acknowledged total."""
    with bft.sync.connect(cluster.directory) as client:
        result = client.call(b'["refund",{"item":"vase"}]')
        while result.seq < HALTED_AT:
            result = client.call(b'["sell",{"item":"vase"}]')
    wait_until(lambda: executed(cluster) == [HALTED_AT] * 4)
    return int(result.value)
