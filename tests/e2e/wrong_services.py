"""Services that read the wrong clock, and a cluster that they halt."""

import json

from tests.e2e.harness import ProcessCluster, wait_until
from tests.e2e.shop import WINDOW, call

BY_LOCAL_CLOCK = "self.refunded.put(ctx, item, time.time_ns())"
BY_AGREED_CLOCK = "self.refunded.put(ctx, item, ctx.time_ns)"


def executed(cluster: ProcessCluster) -> list[int]:
    return [replica["last_executed"] for replica in cluster.status()["replicas"]]


def halt(cluster: ProcessCluster) -> int:
    """Refund once, and sell until the first window is used up.  Return the acknowledged total."""
    refund = json.loads(call(cluster, "refund", "item=vase", "--json"))
    sales = (WINDOW - refund["seq"]) // 2  # two batches each, with the session
    totals = [call(cluster, "sell", "item=vase") for _ in range(sales)]
    wait_until(lambda: executed(cluster) == [WINDOW] * 4)
    return int(totals[-1])
