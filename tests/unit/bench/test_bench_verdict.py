"""The benchmark's verdict rejects unsafe runs."""

from contextlib import nullcontext
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from bft.errors import NoQuorum
from bft_bench.faults import Fault
from bft_bench.load.operations import OperationLog, Row, judge, name_of, value_of
from bft_bench.load.processes import LoadRecord
from bft_bench.options import BenchOptions
from bft_bench.systems.pbft import PbftSystem
from bft_bench.verdict import Verdict, checks, is_settled, of_replicas, verdict_of

SIZE = 32


def put(key: int, value: str, begin: int, end: int | None) -> Row:
    return key, 0, value, None, begin, end


def get(key: int, value: str | None, begin: int, end: int) -> Row:
    return key, 1, None, value, begin, end


def test_a_linearizable_history_is_accepted():
    assert judge([put(1, "a", 0, 5), get(1, "a", 3, 6), put(1, "b", 7, 9), get(1, "b", 10, 11)])


@pytest.mark.parametrize(
    "rows",
    [
        [put(1, "a", 0, 1), get(1, None, 2, 3)],
        [put(1, "a", 0, 1), put(1, "b", 2, 3), get(1, "a", 4, 5)],
        [put(1, "a", 0, 1), put(1, "b", 2, 3), get(1, "b", 4, 5), get(1, "a", 6, 7)],
        [put(1, "a", 0, 1), get(1, "c", 2, 3)],
    ],
    ids=["a lost write", "a stale read", "a write that happens again", "a value that nobody wrote"],
)
def test_a_non_linearizable_history_is_rejected(rows):
    assert not judge(rows)


def test_an_unacknowledged_write_may_or_may_not_have_taken_effect():
    rows = [put(1, "a", 0, 1), put(1, "b", 2, None)]
    assert judge([*rows, get(1, "a", 4, 5)])
    assert judge([*rows, get(1, "b", 4, 5)])


def test_a_value_is_recognised_only_if_every_byte_is_correct():
    value = value_of("7.12", SIZE)
    assert len(value) == SIZE
    assert name_of(value, SIZE) == "7.12"
    for damaged in (value[:-1], value[:-1] + b"x", value + b"."):
        assert name_of(damaged, SIZE) != "7.12"


def test_a_full_operation_log_keeps_complete_histories_for_fewer_keys():
    log = OperationLog(keys=8, operations_max=20)
    for number in range(40):
        log.add(put(number % 8, str(number), number, number))
    assert log.keys == 4
    assert [row[2] for row in log.rows if row[0] == 3] == ["3", "11", "19", "27", "35"]


def status(seq: int = 9, root: str = "aa", accused: tuple[int, ...] = (), executed: int = 104) -> dict[str, Any]:
    evidence = [{"accused": replica} for replica in accused]
    return {
        "last_executed": seq,
        "state_root": root,
        "evidence": evidence,
        "executed_operations": executed,
        "executed_batches": seq,
    }


def broken(statuses: list[dict[str, Any] | None], *faults: str) -> list[str]:
    options = BenchOptions(clients=4, faults=tuple(map(Fault.parse, faults)))
    record = LoadRecord(acknowledged=99, fast_reads=0, failed=1, keys=0, rows=[])
    return [check.claim for check in of_replicas(options, statuses, record) if check.verdict is Verdict.VIOLATED]


def test_the_verdict_waits_until_replicas_have_executed_all_acknowledged_operations():
    options, record = BenchOptions(clients=4), LoadRecord(acknowledged=100, fast_reads=0, failed=0, keys=0, rows=[])
    assert not is_settled(options, [status(executed=103)] * 4, record)
    assert is_settled(options, [status(executed=104)] * 4, record)


@pytest.mark.parametrize(("executed", "holds"), [(103, False), (104, True), (105, False)])
def test_fast_reads_do_not_mask_a_lost_or_duplicated_write(executed, holds):
    record = LoadRecord(acknowledged=150, fast_reads=50, failed=0, keys=0, rows=[])
    assert verdict_of(of_replicas(BenchOptions(), [status(executed=executed)] * 4, record)) is Verdict.of(holds=holds)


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
    record = LoadRecord(acknowledged=100, fast_reads=0, failed=0, keys=0, rows=[])
    assert verdict_of(of_replicas(BenchOptions(), [status(), status(), status(), last], record)) is Verdict.UNCHECKED


@pytest.mark.parametrize(("found", "verdict"), [("slow", Verdict.UNCHECKED), ("invented", Verdict.VIOLATED)])
async def test_the_beginning_of_an_overlong_history_is_checked(found, verdict):
    log = OperationLog(keys=1, operations_max=1)
    for row in (get(0, found, 1, 2), put(0, "a", 4, 5), put(0, "b", 6, 7), get(0, "b", 3, 8), put(0, "slow", 0, 9)):
        log.add(row)
    record = LoadRecord(acknowledged=5, fast_reads=0, failed=0, keys=1, rows=log.rows, until_ns=log.until_ns)
    assert verdict_of(await checks(BenchOptions(), Mock(), "", record)) is verdict


async def test_a_store_that_cannot_be_read_back_leaves_the_run_unchecked():
    record = LoadRecord(acknowledged=1, fast_reads=0, failed=0, keys=1, rows=[put(0, "a", 0, 1)])
    system = Mock(unmeasured_session=Mock(side_effect=NoQuorum("down")))
    assert verdict_of(await checks(BenchOptions(), system, "", record)) is Verdict.UNCHECKED


async def test_a_failed_read_back_does_not_hide_a_lost_write():
    record = LoadRecord(acknowledged=2, fast_reads=0, failed=0, keys=2, rows=[put(0, "a", 0, 1), put(1, "b", 0, 1)])
    session = Mock(get=AsyncMock(side_effect=[None, NoQuorum("down")]))
    system = Mock(unmeasured_session=lambda: nullcontext(session))
    assert verdict_of(await checks(BenchOptions(), system, "", record)) is Verdict.VIOLATED


@pytest.mark.parametrize(("executed", "is_violated"), [(106, False), (107, True)])
async def test_publishing_a_services_release_is_not_mistaken_for_a_duplicate_execution(executed, is_violated):
    record = LoadRecord(acknowledged=100, fast_reads=0, failed=0, keys=0, rows=[])
    system = Mock(PbftSystem, startup_operations=2, statuses=AsyncMock(return_value=[status(executed=executed)] * 4))
    found = await checks(BenchOptions(clients=4), system, "", record)
    assert (verdict_of(found) is Verdict.VIOLATED) == is_violated
