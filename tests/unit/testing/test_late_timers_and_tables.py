"""The harness can hold timers back, and read any table."""

from datetime import timedelta

import pytest

from bft.service import ApplicationError, Context, Service, Table, operation, timer
from bft.testing import ServiceHarness
from tests.helpers.services.yard import Yard


class Alarm(Service):
    rung = Table[str, int]()

    @operation
    def arm(self, ctx: Context) -> None:
        self.ring.schedule(ctx, ctx.now + timedelta(seconds=5))

    @timer
    def ring(self, ctx: Context) -> None:
        self.rung.put(ctx, "bell", 1)


@pytest.mark.parametrize("is_outage", [False, True])
def test_calls_overtake_a_late_timer_until_time_passes_again(is_outage):
    harness = ServiceHarness(Alarm())
    harness.service(Alarm).arm()
    harness.wait(10, timers=False)
    harness.service(Alarm).arm()
    assert harness.table_row("rung", "bell") is None
    if is_outage:
        harness.now += timedelta(seconds=1)
    else:
        harness.wait(1)
    assert harness.table_row("rung", "bell") is not None


def test_a_test_reads_every_table_without_a_role():
    harness = ServiceHarness(Yard())
    harness.grant("alice", "clerk")
    harness.service(Yard).stock("north", 101)
    assert {each.name: each.rows for each in harness.tables()}["crates"] == 101
    rows = list(harness.table_rows("crates", "north"))
    assert len(rows) == 101
    assert harness.table_page("crates", limit=1, reverse=True).items == rows[-1:]
    assert harness.table_row("crates", rows[7].key) == rows[7]
    with pytest.raises(ApplicationError, match="crate"):
        harness.table_page("crate")
