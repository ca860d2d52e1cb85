"""When a backup stops waiting for the primary, and how long the backup waits for the next primary."""

from typing import Any

import pytest

from bft.core.effects import ViewChangeStarted
from bft.core.events import ClientRequest, Instant, Received, Tick
from bft.protocol.messages import (
    Batch,
    CheckpointCertificate,
    PreparedCertificate,
    ReplyStable,
    Request,
    RequestKind,
    Status,
)
from bft.protocol.parameters import MS, SECOND
from tests.paper.stage import CLIENT, Stage
from tests.unit.core.requests import operation, register


@pytest.fixture
def backup() -> Stage:
    """Replica 1, a backup, with the client's session open."""
    stage = Stage(n=4, me=1, checkpoint_interval=64)
    stage.order(1, register())
    return stage


def left(happened: list[Any]) -> list[int]:
    return [e.view for e in happened if isinstance(e, ViewChangeStarted)]


def begin_view(stage: Stage, view: int, *prepared: PreparedCertificate) -> None:
    """The peers leave for the given view, which begins by proposing the given batches again."""
    changes = [stage.view_change(replica, view=view, prepared=prepared) for replica in (0, 1, 2)]
    for change in changes:
        stage.receive(change.message.replica, change)
    stage.receive(view % 4, stage.new_view(view, changes))


def test_a_backup_does_not_wait_for_a_request_that_its_client_gave_up(backup: Stage) -> None:
    """``acked`` of a later request covers the relayed request, which the primary refuses as already executed."""
    backup.step(ClientRequest(operation(1)))
    backup.order(2, operation(2, acked=1))
    assert left(backup.wait(3 * SECOND)) == []


def test_a_backup_does_not_wait_for_a_second_registration_with_the_same_nonce(backup: Stage) -> None:
    """Client and nonce name a registration, regardless of ``session``, so the primary refuses the second."""
    backup.step(ClientRequest(register(2, session=7)))
    backup.order(2, register(2, session=8))
    assert left(backup.wait(3 * SECOND)) == []


def test_a_replica_that_was_paused_does_not_suspect_the_primary(backup: Stage) -> None:
    """After SIGSTOP or a suspended machine the replica was not listening, and the primary is not at fault."""
    backup.step(ClientRequest(operation(1)))
    backup.now = Instant(backup.now.monotonic_ns + 60 * SECOND, backup.now.wall_ns + 60 * SECOND)
    assert left(backup.step(Tick())) == []


def test_a_restarted_replica_that_is_still_behind_does_not_leave_the_view_alone(backup: Stage) -> None:
    """Seen on a busy machine: the peers needed no other view, and the replica waited half a minute for the peers."""
    backup.restart(nonce=7)
    for peer in (0, 2, 3):
        backup.receive(peer, ReplyStable(7, 0, CheckpointCertificate(()), (), ()))
        backup.receive(peer, Status(0, True, 3, 0, 1))
    backup.step(ClientRequest(operation(1)))
    assert left(backup.wait(29 * SECOND)) == []
    assert left(backup.wait(4 * SECOND)) == [1]  # now a faulty primary may keep the replica behind


@pytest.mark.parametrize(("batches", "timeout_s"), [(1, 4), (7, 4), (8, 2)])
def test_a_view_that_times_out_before_it_executed_much_doubles_the_timeout(batches: int, timeout_s: int) -> None:
    """Found by seed 600635: messages took as long as the timeout allows, and each view ended after a batch or two."""
    stage = Stage(n=4, me=3, checkpoint_interval=64)
    prepared = []
    for seq in range(1, batches + 1):
        stage.order(seq, register(seq))
        digest = Batch(stage.now.wall_ns, (register(seq),)).digest
        prepared.append(stage.prepared(view=0, seq=seq, digest=digest))
    stage.step(ClientRequest(operation(1)))
    assert left(stage.wait(2100 * MS)) == [1]
    begin_view(stage, 1, *prepared)
    assert left(stage.wait((timeout_s * 1000 - 300) * MS)) == []
    assert left(stage.wait(500 * MS)) == [2]


def test_a_request_that_took_little_of_a_doubled_timeout_halves_it() -> None:
    """A cluster with little to do needs hours for 32 batches, and a timeout now and then would keep waits at 128 s."""
    stage = Stage(n=4, me=3, checkpoint_interval=64)
    stage.step(ClientRequest(register()))
    assert left(stage.wait(2100 * MS)) == [1]
    begin_view(stage, 1)
    stage.order(1, register(), view=1)
    stage.step(ClientRequest(operation(1)))
    assert left(stage.wait(2100 * MS)) == [2]


def test_a_primary_that_leaves_a_request_out_cannot_make_the_timeouts_shorter() -> None:
    """Otherwise a faulty primary resets the timeouts that a slow network needs, and the request waits for ever."""
    stage = Stage(n=4, me=3, checkpoint_interval=64)
    stage.step(ClientRequest(operation(1)))
    assert left(stage.wait(2100 * MS)) == [1]
    begin_view(stage, 1)
    for seq in range(1, 65):
        stage.order(seq, register(seq), view=1)
    assert stage.replica.last_executed == 64
    assert left(stage.wait(3900 * MS)) == []
    assert left(stage.wait(200 * MS)) == [2]


def test_an_idle_view_that_ends_doubles_no_timeout() -> None:
    """A liar that asks for view changes (``rejoin_help``) could make the timeout 64 times as long for its own view."""
    stage = Stage(n=4, me=3)
    for view in (1, 2):
        begin_view(stage, view)
    stage.step(ClientRequest(register()))
    assert left(stage.wait(2100 * MS)) == [3]


def test_a_backlog_that_is_being_worked_off_deposes_no_primary(backup: Stage) -> None:
    """OSDI'99 §4.4: the timer restarts when another request becomes the oldest.  Clients alone can make a backlog."""
    requests = [operation(number) for number in range(1, 5)]
    for request in requests:
        backup.step(ClientRequest(request))
    happened: list[Any] = []
    for seq, request in enumerate(requests, start=2):
        happened += backup.wait(1500 * MS)
        happened += backup.order(seq, request)
    assert left(happened) == []


def test_a_primary_that_leaves_a_request_out_is_suspected_though_it_has_others_executed(backup: Stage) -> None:
    """A censored request becomes the oldest, and then has one timeout."""
    backup.step(ClientRequest(operation(1)))
    happened: list[Any] = []
    for seq in range(2, 12):
        happened += backup.wait(300 * MS)
        if backup.replica.active:
            happened += backup.order(seq, operation(100 + seq))
    assert left(happened) == [1]


def test_a_replica_that_is_always_late_still_suspects_a_silent_primary_in_the_end(backup: Stage) -> None:
    """A flood may keep every round long.  If each counted as a pause, a faulty primary would be safe for ever."""
    backup.step(ClientRequest(operation(1)))
    happened: list[Any] = []
    for _ in range(60):
        backup.now = Instant(backup.now.monotonic_ns + 900 * MS, backup.now.wall_ns + 900 * MS)
        happened += backup.step(Tick())
    assert left(happened) != []


def test_a_primary_that_leaves_a_request_out_is_suspected_though_each_batch_takes_long(backup: Stage) -> None:
    """Batches that take a second each must not help the primary, though each looks like a pause of the backup."""
    backup.step(ClientRequest(operation(1)))
    happened: list[Any] = []
    for seq in range(2, 60):
        backup.now = Instant(backup.now.monotonic_ns + SECOND, backup.now.wall_ns + SECOND)
        happened += backup.step(Tick())
        if backup.replica.active:
            happened += backup.order(seq, operation(100 + seq))
    assert left(happened) == [1]


def test_a_request_that_executes_nothing_doubles_no_timeout() -> None:
    """A client that names an unknown session could have one pending whenever a liar has the view changed."""
    stage = Stage(n=4, me=3, checkpoint_interval=64)
    prepared: list[PreparedCertificate] = []
    for seq, view in enumerate((1, 2, 4), start=1):
        nothing = operation(view, session=99)
        stage.step(ClientRequest(nothing))
        begin_view(stage, view, *prepared)
        stage.order(seq, nothing, view=view)
        assert stage.replica.last_executed == seq
        digest = Batch(stage.now.wall_ns, (nothing,)).digest
        prepared.append(stage.prepared(view=view, seq=seq, digest=digest))
    stage.step(ClientRequest(register()))
    assert left(stage.wait(2100 * MS)) == [5]


def test_a_primary_that_leaves_one_of_many_waiting_requests_out_is_suspected(backup: Stage) -> None:
    backup.step(ClientRequest(operation(1)))
    happened: list[Any] = []
    for number in range(2, 12):
        backup.step(ClientRequest(operation(number)))
        happened += backup.wait(500 * MS)
        if backup.replica.active:
            happened += backup.order(number, operation(number))
    assert left(happened) != []


def test_a_primary_that_executes_one_request_a_timeout_is_suspected_in_the_end(backup: Stage) -> None:
    """Otherwise a faulty primary and a flooding client could hold back another client's request for hours."""
    requests = [operation(number) for number in range(1, 60)]
    for request in requests:
        backup.step(ClientRequest(request))
    happened: list[Any] = []
    for seq, request in enumerate(requests, start=2):
        happened += backup.wait(1900 * MS)
        if not backup.replica.active:
            break
        happened += backup.order(seq, request)
    assert left(happened)[:1] == [1]


def test_a_laggard_does_not_wait_for_requests_below_the_stable_checkpoint() -> None:
    """Found by seed 3011: the replica voted in window after window while fetching the state, and executed no batch."""
    laggard = Stage(n=4, me=1, checkpoint_interval=4)
    for seq in range(2, 41):
        batch = Batch(laggard.now.wall_ns, (operation(seq),))
        laggard.receive(0, laggard.proposal(view=0, seq=seq, batch=batch))
        if seq % 4 == 0:
            for replica in (0, 2, 3):
                laggard.receive(replica, laggard.checkpoint(replica, seq=seq, root=bytes(32)))
    assert laggard.replica.stable.seq == 40
    assert laggard.replica.last_executed == 0
    assert laggard.replica.sizes["pending"] == 0


# --- a replica that is slower than the others

SLOW_NS = 800 * MS  # longer than any primary may take, shorter than the timeout


@pytest.fixture
def slow_backup() -> Stage:
    """A backup that has seen how long batches take to commit."""
    stage = Stage(n=4, me=1, checkpoint_interval=128, request_timeout_ns=2 * SECOND)
    for seq in range(1, 17):
        stage.commit_batch(seq)
    return stage


def turn_round(stage: Stage, seq: int, *, waits_here_ns: int, after_ns: int = SLOW_NS) -> None:
    """A client's request comes, and ``after_ns`` later the proposal, which had been read ``waits_here_ns`` before."""
    batch = stage.batch(seq)
    stage.step(ClientRequest(batch.requests[0]))
    stage.wait(after_ns)
    arrived_ns = stage.now.monotonic_ns - waits_here_ns
    stage.step(Received(0, stage.proposal(seq=seq, batch=batch), arrived_ns))
    for replica in (2, 3):
        stage.step(Received(replica, stage.prepare(replica, seq=seq, digest=batch.digest), arrived_ns))
        stage.step(Received(replica, stage.commit(replica, seq=seq, digest=batch.digest), arrived_ns))


@pytest.mark.parametrize(("waits_here_ns", "blamed"), [(0, True), (SLOW_NS - 10 * MS, False)], ids=["primary", "own"])
def test_a_proposal_that_waits_at_this_replica_does_not_make_the_primary_slow(slow_backup, waits_here_ns, blamed):
    for seq in range(17, 25):
        turn_round(slow_backup, seq, waits_here_ns=waits_here_ns)
    assert slow_backup.replica.active is not blamed


def test_a_slow_primary_that_also_keeps_this_replica_busy_is_left(slow_backup):
    """The primary's other messages delay proposals here, which must not make commits seem slow and delays normal."""
    for seq in range(17, 49):
        turn_round(slow_backup, seq, waits_here_ns=SLOW_NS // 2, after_ns=3 * SLOW_NS // 2)
    assert not slow_backup.replica.active


def wait_for_request(stage: Stage, waits_ns: int, *, behind_ns: int) -> None:
    """A request is never executed; each message of the primary was read from the connection ``behind_ns`` ago."""
    stage.step(ClientRequest(stage.request(100)))
    end_ns = stage.now.monotonic_ns + waits_ns
    seq = 17
    while stage.now.monotonic_ns < end_ns:
        commit = stage.commit(0, seq=seq, digest=bytes(32))
        stage.step(Received(0, commit, stage.now.monotonic_ns - behind_ns))
        stage.wait(SECOND // 2)


def test_a_backlog_at_this_replica_gives_the_primary_more_time(slow_backup):
    wait_for_request(slow_backup, 4 * SECOND, behind_ns=3 * SECOND)
    assert slow_backup.replica.active


def test_a_replica_that_is_slow_itself_doubles_its_timeouts_when_the_others_do():
    """Otherwise the replica would leave the next view alone, while the peers still wait there."""
    stage = Stage(n=4, me=3, checkpoint_interval=128, request_timeout_ns=2 * SECOND)
    wait_for_request(stage, 2 * SECOND, behind_ns=3 * SECOND)
    votes = [stage.view_change(replica, view=1) for replica in (1, 2, 3)]
    for replica, vote in zip((1, 2), votes, strict=False):
        stage.receive(replica, vote)
    stage.receive(1, stage.new_view(1, votes))
    stage.wait(3 * SECOND)
    assert stage.replica.active


def test_without_a_backlog_the_timeout_stands(slow_backup):
    wait_for_request(slow_backup, 4 * SECOND, behind_ns=0)
    assert not slow_backup.replica.active


def test_a_primary_that_fell_silent_after_a_backlog_has_no_more_time_than_others(slow_backup):
    wait_for_request(slow_backup, SECOND, behind_ns=10 * SECOND)
    slow_backup.wait(SECOND + SECOND // 2)
    assert not slow_backup.replica.active


def test_a_primary_that_only_keeps_this_replica_busy_is_left_in_the_end(slow_backup):
    wait_for_request(slow_backup, 40 * SECOND, behind_ns=60 * SECOND)
    assert not slow_backup.replica.active


@pytest.mark.parametrize(("waits_s", "is_patient"), [(8, True), (11, False)])
def test_no_timeout_ends_while_a_proposal_is_coming_in_but_not_for_ever(slow_backup, waits_s, is_patient):
    """A megabyte takes longer than a timeout on a slow network, and a faulty primary may send as slowly as possible."""
    slow_backup.step(ClientRequest(slow_backup.request(100)))
    for _ in range(10 * waits_s):
        slow_backup.wait(100 * MS)
        slow_backup.step(Tick(primary_is_sending=True))
    assert slow_backup.replica.active is is_patient


def test_a_client_above_its_fair_share_may_wait_four_times_as_long_before_the_primary_is_suspected(backup):
    backup.replica.shares.charge(b"another", MS, now_ns=0)
    backup.replica.shares.charge(CLIENT, MS, now_ns=0)
    request = backup._client.sign(Request(CLIENT, 1, 1, 0, RequestKind.APPLICATION, (bytes(600_000),)))
    backup.step(ClientRequest(request))
    timeout_ns = backup.replica._suspicion.request_timeout_ns
    backup.wait(timeout_ns * 7 // 2)
    assert backup.replica.active
    backup.wait(timeout_ns)
    assert not backup.replica.active
