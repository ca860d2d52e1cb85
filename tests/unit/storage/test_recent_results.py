"""A replica refuses to start if and only if a replayed batch has a different result than before."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from bft.errors import ServiceError
from bft.execution.trace import BatchTrace, Step
from bft.releases.runtime import Runtime
from bft.storage.recent_results import RecentResults, forget_results

INTERVAL = 4
RUNTIME = Runtime("CPython 3.11.7", "a" * 40)
Start = Callable[..., RecentResults]


def executed(
    seq: int = 1, *, result: bytes = b"100", writes: int = 1, timer: int = 0, batch: bytes = b"x"
) -> BatchTrace:
    request = Step(
        client_name="ada",
        number=7,
        operation=b'["pay",{"to":"bob"}]',
        results=result,
        writes=writes,
        keys=(),
        operations=3,
    )
    return BatchTrace(seq, batch, True, (Step("", 0, b"", b"", timer, ()), request, Step("", 0, b"", b"", 0, ())))


def predicted(*, result: bytes = b"100", batch: bytes = b"x") -> BatchTrace:
    return BatchTrace(1, batch, False, (Step("ada", 7, b"", result, None, ()),))


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Start a replica whose replay yields these traces. The previous replica is not closed, as after `kill -9`."""
    started: list[RecentResults] = []

    def start(*replayed: BatchTrace, runtime: Runtime = RUNTIME) -> RecentResults:
        started.append(results := RecentResults(tmp_path, INTERVAL, runtime))
        for trace in replayed:
            results.on_batch(trace)
        results.end_replay()
        return results

    yield start
    for results in started:
        results.close()


def content(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir()}


@pytest.mark.parametrize(
    ("before", "now"),
    [
        (executed(), executed(result=b"90")),
        (executed(), executed(writes=2)),
        (executed(), executed(timer=2)),
        (executed(), BatchTrace(1, b"x", True, executed().steps[:2])),
        (executed(), predicted(result=b"90")),
        (predicted(), executed(result=b"90")),
        (predicted(), predicted(result=b"90")),
    ],
)
def test_a_replica_refuses_to_start_if_replayed_results_differ(
    start: Start, before: BatchTrace, now: BatchTrace
) -> None:
    start().on_batch(before)
    with pytest.raises(ServiceError, match="refusing to start"):
        start(now)


@pytest.mark.parametrize("before", [executed(), predicted()])
@pytest.mark.parametrize("now", [executed(), predicted()])
def test_a_replica_starts_with_new_code_if_replayed_results_match(
    start: Start, before: BatchTrace, now: BatchTrace
) -> None:
    start().on_batch(before)
    assert start(now, runtime=Runtime("CPython 3.14.0", "b" * 40)).trace(1) is not None


def test_early_replies_for_a_replaced_batch_are_not_compared_on_replay(start: Start) -> None:
    start().on_batch(predicted(batch=b"y"))
    assert start(executed(result=b"90")).trace(1) == executed(result=b"90")


def test_a_batch_missing_from_the_wal_is_compared_when_it_commits_again(start: Start) -> None:
    start().on_batch(executed())
    results = start(predicted())
    results.on_batch(predicted())
    with pytest.raises(ServiceError):
        results.on_batch(executed(writes=2))


def test_a_dry_run_mismatch_does_not_stop_a_running_replica(start: Start) -> None:
    """The doctor needs running replicas to diagnose a nondeterministic service."""
    results = start()
    results.on_batch(predicted())
    results.on_batch(executed(result=b"90"))
    assert results.trace(1) == executed(result=b"90")


@pytest.mark.parametrize(
    ("runtime", "cause"),
    [
        (RUNTIME._replace(code="b" * 40), "from aaaaaaaaaaaa to bbbbbbbbbbbb.* with the code aaaaaaaaaaaa"),
        (RUNTIME._replace(python="CPython 3.14.0"), "Python has changed from CPython 3.11.7 to CPython 3.14.0"),
        (RUNTIME, "or the service is not deterministic"),
    ],
)
def test_a_replay_mismatch_reports_the_request_and_cause_but_no_arguments(
    start: Start, runtime: Runtime, cause: str
) -> None:
    start(executed())
    with pytest.raises(
        ServiceError, match=rf"request 7 of ada \(pay and 2 more operations\) in batch 1 .*{cause}.*accept-results"
    ):
        start(executed(result=b"90"), runtime=runtime)


def test_a_refused_start_changes_no_file(start: Start, tmp_path: Path) -> None:
    start().on_batch(executed(2))
    before = content(tmp_path)
    with pytest.raises(ServiceError):
        start(executed(1), executed(2, result=b"90"))
    assert content(tmp_path) == before


def test_accepted_results_become_the_baseline_for_the_next_start(start: Start, tmp_path: Path) -> None:
    start(executed())
    forget_results(tmp_path)
    start(executed(result=b"90"))
    with pytest.raises(ServiceError):
        start(executed())


def test_only_traces_recorded_after_a_repair_are_compared_on_replay(start: Start) -> None:
    start(executed(1, result=b"wrong"), executed(5, result=b"wrong"))
    results = start()
    results.disown()
    results.on_batch(executed(5))
    assert results.trace(1) == executed(1, result=b"wrong")  # for the doctor
    start(executed(1), executed(5))
    with pytest.raises(ServiceError):
        start(executed(5, result=b"90"))


def test_a_torn_trace_file_does_not_prevent_a_start(start: Start, tmp_path: Path) -> None:
    start(executed(1), executed(2))
    (path,) = tmp_path.iterdir()
    whole = path.read_bytes()
    for length in range(0, len(whole), 7):
        path.write_bytes(whole[:length].ljust(len(whole), b"\0"))
        start(executed(1), executed(2))
        assert start().trace(2) == executed(2)


def test_trimming_keeps_one_interval_of_traces_before_the_saved_checkpoint(start: Start, tmp_path: Path) -> None:
    results = start(*map(executed, range(1, 14)))
    results.trim(3 * INTERVAL)
    assert list(results.digests()) == [9, 10, 11, 12, 13]
    assert sorted(content(tmp_path)) == ["results-13", "results-9"]


def test_a_replica_continues_if_it_cannot_write_a_trace(start: Start, tmp_path: Path) -> None:
    results = start()
    (tmp_path / "results-1").mkdir()
    results.on_batch(executed(1))
    results.on_batch(executed(5))
    assert list(results.digests()) == [5]
