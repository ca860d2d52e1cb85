"""The operator sees where the service failed, hung or crashed, but no stored data."""

import os
import re
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from bft.errors import ApplicationError, ServiceError
from bft.execution.replicated_state import ReplicatedState
from bft.replica import service_watch
from bft.replica.service_watch import EXECUTING, LastActivity, ServiceWatch, last_activity
from bft.service import Context, ReadContext, StateMachine
from bft_crypto.names import NAME_LENGTH_MAX

PAY = b'["pay",{"to":"secret"}]'
HERE = r"at test_service_watch.py:\d+.*, in request 7 of ada \(pay\) in batch 3"


class Scripted(StateMachine):
    """Does what the test says."""

    action: Callable[[], object]

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        return self.query(ctx, operation)

    def query(self, ctx: ReadContext, operation: bytes) -> bytes:
        self.action()
        return b""


class Watched:
    def __init__(self, data: Path) -> None:
        self.service = Scripted()
        self.state = ReplicatedState(self.service)
        self.request_number = 7
        self.watch = ServiceWatch(self.state, data)
        self.close = self.watch.close

    def call(self, action: Callable[[], object], operation: bytes = PAY, name: str = "ada", seq: int = 3) -> None:
        self.service.action = action
        self.state.pass_time(seq=seq, time_ns=1)
        self.state.apply_all(
            [operation], client=b"c", client_name=name, seq=seq, time_ns=1, budget=1, number=self.request_number
        )
        self.state.finish_batch()

    def counts(self) -> dict[str, int]:
        return {each.occasion: each.count for each in self.watch.failures()}


@pytest.fixture
def watched(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Watched]:
    monkeypatch.setattr(service_watch, "_LOOK_S", 0.01)
    with closing(Watched(tmp_path)) as watched:
        yield watched


def raising(error: BaseException) -> Callable[[], None]:
    def action() -> None:
        raise error

    return action


def test_every_failure_is_counted_and_each_location_is_logged_once(watched: Watched) -> None:
    with capture_logs() as logs:
        for _ in range(3):
            watched.call(raising(KeyError("secret")))
        watched.state.reads.query(PAY, client=b"c", client_name="ada")
    assert watched.counts() == {"call": 3, "query": 1, "timer": 0}
    assert [line["error"] for line in logs] == ["KeyError: 'secret'"] * 2


def test_a_refusal_does_not_count_as_a_failure(watched: Watched) -> None:
    watched.call(raising(ApplicationError("no", "no")))
    assert not any(watched.counts().values())


def test_the_status_shows_the_failing_line_and_request_but_no_user_data(watched: Watched) -> None:
    watched.call(raising(KeyError("secret")))
    assert re.fullmatch(f"KeyError {HERE}", watched.watch.failures()[0].latest)
    assert "secret" not in str(watched.watch.failures())


def test_a_memory_error_is_blamed_on_the_service_only_during_a_call(watched: Watched) -> None:
    with pytest.raises(MemoryError), watched.watch.blaming():
        raise MemoryError
    with pytest.raises(ServiceError, match=f"ran out of memory {HERE}"), watched.watch.blaming():
        watched.call(raising(MemoryError()))


@pytest.mark.timeout(60)
def test_a_hang_is_reported_while_it_lasts(watched: Watched) -> None:
    told = []

    def hang() -> None:
        while not watched.watch.hang:
            time.sleep(0.01)
        told.append(watched.watch.hang)

    watched.call(hang)
    assert re.fullmatch(f"hangs in the service {HERE}", told[0])
    while watched.watch.hang:
        time.sleep(0.01)


def recorded(watched: Watched, data: Path, *arguments: bytes, **named: object) -> LastActivity:
    """What a doctor would find if the process ended during the call."""
    found: list[LastActivity | None] = []
    watched.call(lambda: found.append(last_activity(data)), *arguments, **named)  # type: ignore[arg-type]
    assert found[0] is not None
    return found[0]


def test_the_current_request_is_recorded_on_disk_only_while_it_executes(watched: Watched, tmp_path: Path) -> None:
    last = recorded(watched, tmp_path)
    assert (last.activity.describe(), last.pid) == ("request 7 of ada (pay) in batch 3", os.getpid())
    assert last_activity(tmp_path) is None


def test_the_longest_request_fits_into_the_record(watched: Watched, tmp_path: Path) -> None:
    watched.request_number, name = (1 << 64) - 1, "n" * NAME_LENGTH_MAX
    last = recorded(watched, tmp_path, bytes(1 << 20), name=name, seq=(1 << 64) - 1)
    assert f"of {name} ({1 << 20} bytes)" in last.activity.describe()


def test_a_replica_that_exits_with_a_message_clears_its_recorded_request(watched: Watched, tmp_path: Path) -> None:
    """The process may replace itself, and the doctor's signal would kill it while it starts."""
    with pytest.raises(MemoryError):
        watched.call(raising(MemoryError()))
    watched.close()
    assert last_activity(tmp_path) is None


@pytest.mark.parametrize(("seq", "is_repeated"), [(3, True), (4, False)])
def test_the_record_shows_whether_the_same_request_crashed_the_previous_process(
    watched: Watched, tmp_path: Path, seq: int, is_repeated: bool
) -> None:
    (later := tmp_path / "later").mkdir()
    watched.call(lambda: (later / EXECUTING).write_bytes((tmp_path / EXECUTING).read_bytes()))
    with closing(Watched(later)) as restarted:
        assert recorded(restarted, later, seq=seq).is_repeated == is_repeated
