"""Each check of `make overload` can fail."""

import asyncio
import io
from collections.abc import Callable
from dataclasses import replace

import pytest

from bft.errors import BftError
from bft_bench.load.calls import Calls
from bft_bench.load.record_writer import Outcome, RecordWriter
from tests.campaigns.overload.scenes import TTL_S, renew_until_lost
from tests.campaigns.overload.verdict import Result
from tests.helpers.simulated_clock import skip_waits


def result_of(latency_s: Callable[[int], float | None]) -> Result:
    """One call is due in each second, which is the capacity.  A call without a latency fails immediately."""
    file = io.BytesIO()
    records = RecordWriter(file)
    for second in range(-5, 75):
        took_s = latency_s(second)
        due_ns = second * 10**9
        kind = ("put", Outcome.FAILED if took_s is None else Outcome.OK, "")
        records.add(due_ns, due_ns, due_ns + int((took_s or 0) * 1e9), 0, kind, was_queued=False)
    calls = Calls.of_generators([(file.getvalue(), records.kinds)], 0)
    return Result(capacity=1, overload_s=60, calls=calls, view=0, silent_replicas=0, has_lost_lease=False)


@pytest.mark.parametrize(
    ("seconds", "latency_s", "failures"),
    [
        pytest.param(range(60, 70), None, [], id="failures during the recovery"),
        pytest.param(range(54, 60), None, ["goodput"], id="a late collapse"),
        pytest.param(range(60), 5.1, ["goodput"], id="successes after the timeout"),
        pytest.param([70], None, ["failures afterwards"], id="one failure after the recovery"),
        pytest.param(range(75), 1.0, ["slow afterwards"], id="a queue that stays"),
    ],
)
def test_the_calls_must_succeed_in_time_during_the_overload_and_be_normal_afterwards(seconds, latency_s, failures):
    assert result_of(lambda second: latency_s if second in seconds else 0.1).failures() == failures


def test_view_changes_beyond_the_ration_a_silent_replica_and_a_lost_lease_are_failures():
    result = replace(result_of(lambda _: 0.1), view=17, silent_replicas=1, has_lost_lease=True)
    assert result.failures() == ["view changes", "silent replica", "lease"]


@pytest.mark.parametrize(("wait_s", "is_refused", "is_lost"), [(1, False, False), (1, True, True), (5, False, True)])
async def test_a_lease_is_lost_if_its_renewals_are_refused_or_wait_as_long_as_a_caller(wait_s, is_refused, is_lost):
    async def renew() -> None:
        await asyncio.sleep(wait_s)
        if is_refused:
            raise BftError("overloaded")

    skip_waits(asyncio.get_running_loop())
    holder = asyncio.create_task(renew_until_lost(renew))
    await asyncio.wait([holder], timeout=3 * TTL_S)
    assert holder.done() == is_lost
    holder.cancel()
