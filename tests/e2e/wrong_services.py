"""Services that read the wrong clock, and a cluster that they halt."""

from tests.e2e.harness import ProcessCluster, wait_until
from tests.e2e.shop import WINDOW, call

BY_LOCAL_CLOCK = "self.refunded.put(ctx, item, time.time_ns())"
BY_AGREED_CLOCK = "self.refunded.put(ctx, item, ctx.time_ns)"


def executed(cluster: ProcessCluster) -> list[int]:
    return [replica["last_executed"] for replica in cluster.status()["replicas"]]


def halt(cluster: ProcessCluster, batches: int = WINDOW) -> int:
    """Refund once, and sell until the `batches` left in the window are used up.  Return the acknowledged total."""
    call(cluster, "refund", "item=vase")
    totals = [call(cluster, "sell", "item=vase") for _ in range(batches // 2 - 1)]  # two batches each, with the session
    wait_until(lambda: executed(cluster) == [WINDOW] * 4)
    return int(totals[-1])
