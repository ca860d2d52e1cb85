"""The benchmark's verdict rejects unsafe runs."""

from collections import Counter
from contextlib import nullcontext
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec import structs

from bft.common.config.status import Accusation, ReportedStatus, StoreSize
from bft.errors import NoQuorum
from bft_bench.documents import Verdict
from bft_bench.faults import Fault
from bft_bench.load.history import History
from bft_bench.load.operations import Fate
from bft_bench.load.processes import LoadRecord
from bft_bench.options import BenchOptions
from bft_bench.systems.pbft import PbftSystem
from bft_bench.systems.statuses import Status
from bft_bench.verdict import checks, explained, is_settled, of_replicas, verdict_of
from tests.unit.bench.operations import put


def status(seq: int = 9, root: str = "aa", accused: tuple[int, ...] = (), executed: int = 104) -> ReportedStatus:
    return ReportedStatus(
        id=0,
        last_executed=seq,
        state_root=root,
        evidence=[Accusation(replica, "") for replica in accused],
        executed_operations=executed,
        executed_batches=seq,
    )


def load(done: int, *others: Fate, **more: Any) -> LoadRecord:
    fates = [*[Fate.DONE] * done, *others]
    return LoadRecord(History.of(put(n, n, n, n, fate) for n, fate in enumerate(fates, 1)), **more)


def broken(statuses: list[Status], *faults: str) -> list[str]:
    options = BenchOptions(clients=4, faults=tuple(map(Fault.parse, faults)))
    found = of_replicas(options, statuses, load(99, Fate.UNKNOWN, Fate.NOT_EXECUTED))
    return [check.claim for check in found if check.verdict is Verdict.VIOLATED]


def test_the_verdict_waits_until_replicas_have_executed_all_acknowledged_operations():
    options, record = BenchOptions(clients=4), load(100)
    assert not is_settled(options, [status(executed=103)] * 4, record)
    assert is_settled(options, [status(executed=104)] * 4, record)


@pytest.mark.parametrize(("executed", "holds"), [(103, False), (104, True), (105, False)])
def test_fast_reads_do_not_mask_a_lost_or_duplicated_write(executed, holds):
    record = load(150, fast_reads=50)
    assert all(check.holds for check in of_replicas(BenchOptions(), [status(executed=executed)] * 4, record)) == holds


def test_a_run_is_safe_if_all_replicas_agree():
    assert broken([status()] * 4) == []


@pytest.mark.parametrize(
    ("statuses", "claim"),
    [
        ([status(), status(), status(), status(root="bb")], "all correct replicas have the same state"),
        ([status(executed=105)] * 4, "every ordered operation was executed once"),
        ([status(executed=102)] * 4, "every ordered operation was executed once"),
        ([status(accused=(2,))] * 4, "no correct replica is accused"),
    ],
    ids=["another state", "executed twice", "acknowledged, not executed", "accused"],
)
def test_a_correct_replica_that_differs_makes_the_run_unsafe(statuses, claim):
    assert broken(statuses) == [claim]


def test_a_deliberately_faulty_replica_may_diverge_and_be_accused():
    assert broken([status(root="bb"), *[status(accused=(0,))] * 3], "0=silent") == []


def test_a_replica_that_only_crashed_must_not_be_accused():
    assert broken([None, *[status(accused=(0,))] * 3], "0=crash@1s") == ["no correct replica is accused"]


def test_a_restarted_replica_must_have_the_same_state_as_the_others():
    assert broken([None, *[status()] * 3], "0=crash@1s") == []
    assert broken([status(root="bb"), *[status()] * 3], "0=crash@1s..2s") == [
        "all correct replicas have the same state"
    ]


@pytest.mark.parametrize("last", [status(seq=8, root="bb"), None], ids=["behind", "silent"])
def test_a_replica_that_cannot_be_compared_leaves_the_run_unchecked(last):
    record = load(100)
    assert verdict_of(of_replicas(BenchOptions(), [status(), status(), status(), last], record)) is Verdict.UNCHECKED


FULL = structs.replace(status(), store=StoreSize(bytes=10**6, bytes_max=10**6))


@pytest.mark.parametrize(
    ("errors", "statuses", "verdict"),
    [
        ("refusals", [status()] * 4, Verdict.VIOLATED),
        ("refusals", [FULL] * 4, Verdict.SAFE),
        ("refusals", [FULL, *[status()] * 3], Verdict.VIOLATED),
        ("refusals", None, Verdict.UNCHECKED),
        ("falsehoods", [FULL] * 4, Verdict.VIOLATED),
        ("falsehoods", None, Verdict.VIOLATED),
    ],
)
def test_only_a_lack_of_space_at_a_correct_replica_explains_a_refusal(errors, statuses, verdict):
    options = BenchOptions(faults=(Fault(0, "equivocate"),))
    assert explained(options, load(1, **{errors: Counter(["an error"])}), statuses).verdict is verdict


async def test_a_store_that_cannot_be_read_back_leaves_the_run_unchecked():
    record = load(1)
    system = Mock(unmeasured_session=Mock(side_effect=NoQuorum("down")))
    assert verdict_of(await checks(BenchOptions(), system, "", record)) is Verdict.UNCHECKED


async def test_a_failed_read_back_does_not_hide_a_lost_write():
    record = LoadRecord(History.of([put(1, 0, 1, 1), put(2, 0, 1, 2, key=2)]))
    session = Mock(get=AsyncMock(side_effect=[None, NoQuorum("down")]))
    system = Mock(unmeasured_session=lambda: nullcontext(session))
    assert verdict_of(await checks(BenchOptions(), system, "", record)) is Verdict.VIOLATED


@pytest.mark.parametrize(("executed", "is_violated"), [(106, False), (107, True)])
async def test_publishing_a_services_release_is_not_mistaken_for_a_duplicate_execution(executed, is_violated):
    record = load(100)
    system = Mock(PbftSystem, startup_operations=2, statuses=AsyncMock(return_value=[status(executed=executed)] * 4))
    found = await checks(BenchOptions(clients=4), system, "", record)
    assert (verdict_of(found) is Verdict.VIOLATED) == is_violated
