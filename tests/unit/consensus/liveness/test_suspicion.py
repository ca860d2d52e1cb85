"""When a backup gives up on the primary, and how long it waits for the next one."""

from typing import Any

import pytest

from bft.consensus.effects import ViewChangeCause
from bft.consensus.events import ClientRequest, Instant, Received, Tick
from bft.protocol.messages import (
    Batch,
    CheckpointCertificate,
    PreparedCertificate,
    ReplyStable,
    Request,
    Status,
)
from bft.protocol.parameters import MS, SECOND
from tests.helpers.consensus.requests import operation, register
from tests.helpers.consensus.stage import TENANT, Stage, left, sent


@pytest.fixture
def backup() -> Stage:
    """Replica 1, a backup, with the client's session open."""
    stage = Stage(n=4, me=1, checkpoint_interval=64)
    stage.order(1, register())
    return stage


def begin_view(stage: Stage, view: int, *prepared: PreparedCertificate) -> None:
    """Let the peers change to the given view, which re-proposes the prepared batches."""
    changes = [stage.view_change(replica, view=view, prepared=prepared) for replica in (0, 1, 2)]
    for change in changes:
        stage.receive(change.message.replica, change)
    stage.receive(view % 4, stage.new_view(view, changes))


def test_a_timeout_does_not_end_the_view_that_begins_in_the_same_round() -> None:
    stage = Stage(n=4, me=0)
    stage.replica._suspicion.timed_out = ViewChangeCause.EMPTY_BATCH_TIMEOUT  # the only cause deferred to `settle`
    changes = [stage.view_change(replica, view=1) for replica in (1, 2, 3)]
    assert left(stage.receive(1, stage.new_view(1, changes))) == []


def test_a_backup_does_not_wait_for_a_request_that_its_client_abandoned(backup: Stage) -> None:
    """A later request's ``acked`` covers the relayed one, so the primary rejects it as already executed."""
    backup.step(ClientRequest(operation(1), TENANT))
    backup.order(2, operation(2, acked=1))
    assert left(backup.wait(3 * SECOND)) == []


def test_a_backup_does_not_wait_for_a_second_registration_with_the_same_nonce(backup: Stage) -> None:
    """A registration is identified by client and nonce, not by ``session``, so the primary rejects the second one."""
    backup.step(ClientRequest(register(2, session=7), TENANT))
    backup.order(2, register(2, session=8))
    assert left(backup.wait(3 * SECOND)) == []


def test_a_replica_that_was_paused_does_not_suspect_the_primary(backup: Stage) -> None:
    """A replica receives nothing while it is stopped by SIGSTOP or suspended, which is not the primary's fault."""
    backup.step(ClientRequest(operation(1), TENANT))
    backup.now = Instant(backup.now.monotonic_ns + 60 * SECOND, backup.now.wall_ns + 60 * SECOND)
    assert left(backup.step(Tick())) == []


def test_a_restarted_replica_that_is_lagging_waits_longer_before_suspecting_the_primary(backup: Stage) -> None:
    """Seen on a busy machine: the replica left the view alone, and then waited half a minute for its peers."""
    backup.restart(nonce=7)
    for peer in (0, 2, 3):
        backup.receive(peer, ReplyStable(7, 0, CheckpointCertificate(()), (), ()))
        backup.receive(peer, Status(0, True, 3, 0, 1))
    backup.step(ClientRequest(operation(1), TENANT))
    assert left(backup.wait(29 * SECOND)) == []
    assert left(backup.wait(4 * SECOND)) == [1]  # by now a faulty primary may be causing the lag


def test_a_lagging_backup_also_waits_longer_when_its_backlog_clears_at_the_deadline() -> None:
    """The replica looked for its lag only at the deadline that included the old backlog, and left the view before."""
    stage = Stage(n=4, me=1, checkpoint_interval=64)
    stage.order(1, register())
    stage.step(ClientRequest(operation(1), TENANT))
    stage.wait(stage.parameters.request_timeout_ns - 50 * MS)
    for peer in (0, 2, 3):
        stage.receive(peer, Status(0, True, 100, 0, 1))
    stage.step(Tick(backlog_ns=SECOND))
    assert left(stage.wait(SECOND)) == []


@pytest.mark.parametrize(("batches", "calm_ms", "timeout_s"), [(1, 0, 4), (16, 0, 4), (1, 1000, 4), (1, 3000, 2)])
def test_the_timeout_doubles_when_a_view_fails_soon_after_starting(batches: int, calm_ms: int, timeout_s: int) -> None:
    """Found by seed 600635: messages took as long as the timeout allows, and each view ended after a batch or two."""
    stage = Stage(n=4, me=3, checkpoint_interval=64)
    prepared = []
    for seq in range(1, batches + 1):
        stage.order(seq, register(seq))
        digest = Batch(stage.now.wall_ns, (register(seq),)).digest
        prepared.append(stage.prepared(view=0, seq=seq, digest=digest))
    stage.wait(calm_ms * MS)
    stage.step(ClientRequest(operation(1), TENANT))
    assert left(stage.wait(2100 * MS)) == [1]
    begin_view(stage, 1, *prepared)
    assert left(stage.wait((timeout_s * 1000 - 300) * MS)) == []
    assert left(stage.wait(500 * MS)) == [2]


@pytest.mark.parametrize(("calm_s", "timeout_s"), [(1, 4), (5, 2)])
def test_a_doubled_timeout_is_halved_after_a_quiet_period(calm_s: int, timeout_s: int) -> None:
    """A quiet cluster executes few batches, so an occasional timeout could otherwise keep the wait at 128 s."""
    stage = Stage(n=4, me=3, checkpoint_interval=64)
    stage.step(ClientRequest(register(), TENANT))
    assert left(stage.wait(2100 * MS)) == [1]
    begin_view(stage, 1)
    stage.order(1, register(), view=1)
    stage.wait(calm_s * SECOND)
    stage.step(ClientRequest(operation(1), TENANT))
    assert left(stage.wait(timeout_s * SECOND - 100 * MS)) == []
    assert left(stage.wait(200 * MS)) == [2]


def test_the_timeout_stays_doubled_while_requests_remain_slow() -> None:
    """Otherwise the timeout that a slow network needs would be halved, and the next view would fail."""
    stage = Stage(n=4, me=3, checkpoint_interval=64)
    stage.step(ClientRequest(register(), TENANT))
    assert left(stage.wait(2100 * MS)) == [1]
    begin_view(stage, 1)
    for seq in range(1, 7):
        stage.step(ClientRequest(register(seq), TENANT))
        assert left(stage.wait(3 * SECOND)) == []
        stage.order(seq, register(seq), view=1)


def test_a_primary_that_censors_a_request_cannot_shorten_the_timeout() -> None:
    """Otherwise a faulty primary could reset the timeouts that a slow network needs, and starve the request."""
    stage = Stage(n=4, me=3, checkpoint_interval=64)
    stage.step(ClientRequest(operation(1), TENANT))
    assert left(stage.wait(2100 * MS)) == [1]
    begin_view(stage, 1)
    for seq in range(1, 65):
        stage.order(seq, register(seq), view=1)
    assert stage.replica.last_executed == 64
    assert left(stage.wait(3900 * MS)) == []
    assert left(stage.wait(200 * MS)) == [2]


def test_ending_an_idle_view_does_not_double_the_timeout() -> None:
    """Otherwise a liar could request view changes (``rejoin_help``) until its own view has 64 times the timeout."""
    stage = Stage(n=4, me=3)
    for view in (1, 2):
        begin_view(stage, view)
    stage.step(ClientRequest(register(), TENANT))
    assert left(stage.wait(2100 * MS)) == [3]


def test_a_primary_that_is_working_through_a_backlog_is_not_deposed(backup: Stage) -> None:
    """Any client can cause a backlog, so a request's timer starts at its relay, however long it was queued."""
    requests = {number: operation(number, bytes(50_000)) for number in range(1, 25)}
    happened = [effect for request in requests.values() for effect in backup.step(ClientRequest(request, TENANT))]
    while requests:
        happened += backup.wait(400 * MS)
        relayed = [requests.pop(each.number) for each in sent(happened, Request) if each.number in requests]
        happened += backup.order(backup.replica.last_executed + 1, *relayed)
        assert left(happened) == []
    assert backup.now.monotonic_ns > 2 * backup.parameters.request_timeout_ns


def test_a_primary_that_censors_one_request_while_ordering_others_is_suspected(backup: Stage) -> None:
    backup.step(ClientRequest(operation(1), TENANT))
    happened: list[Any] = []
    for seq in range(2, 12):
        happened += backup.wait(300 * MS)
        if backup.replica.active:
            happened += backup.order(seq, operation(100 + seq))
    assert left(happened) == [1]


def test_an_overloaded_replica_eventually_suspects_a_silent_primary(backup: Stage) -> None:
    """A flood can make every round slow. If each counted as a pause, a faulty primary would never be suspected."""
    backup.step(ClientRequest(operation(1), TENANT))
    happened: list[Any] = []
    for _ in range(60):
        backup.now = Instant(backup.now.monotonic_ns + 900 * MS, backup.now.wall_ns + 900 * MS)
        happened += backup.step(Tick())
    assert left(happened) != []


def test_slow_batches_do_not_protect_a_primary_that_censors_a_request(backup: Stage) -> None:
    """Each batch takes a second, which looks as if the backup had been paused. That must not help the primary."""
    backup.step(ClientRequest(operation(1), TENANT))
    happened: list[Any] = []
    for seq in range(2, 60):
        backup.now = Instant(backup.now.monotonic_ns + SECOND, backup.now.wall_ns + SECOND)
        happened += backup.step(Tick())
        if backup.replica.active:
            happened += backup.order(seq, operation(100 + seq))
    assert left(happened) == [1]


def test_a_request_with_an_unknown_session_does_not_double_the_timeout() -> None:
    """Otherwise a client could keep such a request pending during every view change that a liar causes."""
    stage = Stage(n=4, me=3, checkpoint_interval=64)
    prepared: list[PreparedCertificate] = []
    for seq, view in enumerate((1, 2, 4), start=1):
        nothing = operation(view, session=99)
        stage.step(ClientRequest(nothing, TENANT))
        begin_view(stage, view, *prepared)
        stage.order(seq, nothing, view=view)
        assert stage.replica.last_executed == seq
        digest = Batch(stage.now.wall_ns, (nothing,)).digest
        prepared.append(stage.prepared(view=view, seq=seq, digest=digest))
    stage.step(ClientRequest(register(), "another tenant"))
    assert left(stage.wait(2100 * MS)) == [5]


def test_a_primary_that_censors_one_of_many_pending_requests_is_suspected(backup: Stage) -> None:
    backup.step(ClientRequest(operation(1), TENANT))
    happened: list[Any] = []
    for number in range(2, 12):
        backup.step(ClientRequest(operation(number), TENANT))
        happened += backup.wait(500 * MS)
        if backup.replica.active:
            happened += backup.order(number, operation(number))
    assert left(happened) != []


def test_a_primary_that_orders_one_request_per_timeout_is_eventually_suspected(backup: Stage) -> None:
    """Otherwise a faulty primary and a flooding client could hold back another client's request for hours."""
    requests = [operation(number) for number in range(1, 60)]
    for request in requests:
        backup.step(ClientRequest(request, TENANT))
    happened: list[Any] = []
    for seq, request in enumerate(requests, start=2):
        happened += backup.wait(1900 * MS)
        if not backup.replica.active:
            break
        happened += backup.order(seq, request)
    assert left(happened)[:1] == [1]


def test_a_lagging_replica_does_not_wait_for_requests_below_the_stable_checkpoint() -> None:
    """Found by seed 3011: the replica kept voting for many windows during a state transfer, but executed nothing."""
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


@pytest.fixture
def slow_backup() -> Stage:
    """A backup that has executed some batches."""
    stage = Stage(n=4, me=1, checkpoint_interval=128, request_timeout_ns=2 * SECOND)
    for seq in range(1, 17):
        stage.commit_batch(seq)
    return stage


def wait_for_request(stage: Stage, waits_ns: int, *, backlog_ns: int) -> None:
    """Wait for a request that is never executed, while messages from correct peers stay unread for ``backlog_ns``."""
    stage.step(ClientRequest(stage.request(100), TENANT))
    for _ in range(waits_ns // (100 * MS)):
        stage.now = Instant(stage.now.monotonic_ns + 100 * MS, stage.now.wall_ns + 100 * MS)
        stage.step(Tick(backlog_ns))


@pytest.mark.parametrize(
    ("waits_ms", "backlog_ms", "is_patient"),
    [(1900, 0, True), (2000, 0, False), (4900, 3000, True), (5000, 3000, False)],
)
def test_a_local_backlog_extends_the_request_timeout_by_the_same_amount(slow_backup, waits_ms, backlog_ms, is_patient):
    wait_for_request(slow_backup, waits_ms * MS, backlog_ns=backlog_ms * MS)
    assert slow_backup.replica.active is is_patient


def test_an_overloaded_replica_doubles_its_timeouts_along_with_its_peers():
    """Otherwise the replica would leave the next view alone while its peers are still waiting in it."""
    stage = Stage(n=4, me=3, checkpoint_interval=128, request_timeout_ns=2 * SECOND)
    wait_for_request(stage, 2 * SECOND, backlog_ns=3 * SECOND)
    begin_view(stage, 1)
    stage.wait(3 * SECOND)
    assert (stage.replica.view, stage.replica.active) == (1, True)


def test_a_cleared_backlog_no_longer_extends_the_request_timeout(slow_backup):
    wait_for_request(slow_backup, SECOND, backlog_ns=10 * SECOND)
    slow_backup.wait(SECOND + 100 * MS)
    assert not slow_backup.replica.active


def test_a_pause_extends_a_request_deadline_only_once(backup: Stage) -> None:
    """Otherwise a primary that keeps the backup busy would never be suspected."""
    backup.step(ClientRequest(operation(1), TENANT))
    views = []
    for _ in range(2):
        backup.now = Instant(backup.now.monotonic_ns + 5 * SECOND, backup.now.wall_ns + 5 * SECOND)
        views.append(left(backup.step(Tick())))
    assert views == [[], [1]]


def test_a_deadline_that_passed_during_a_recovery_is_not_taken_for_a_pause() -> None:
    """The wait for an absent primary ended during the recovery, which delayed the timeout (seed 33, five replicas)."""
    stage = Stage(n=4, me=3)
    for peer in (0, 1, 2):
        stage.receive(peer, stage.view_change(peer, view=1))
    stage.restart(nonce=7)
    for peer in (0, 1, 2):
        stage.receive(peer, stage.view_change(peer, view=1))
    stage.wait(10 * SECOND)
    for peer in (0, 1, 2):
        stage.receive(peer, ReplyStable(7, 1, CheckpointCertificate(()), (), ()))
    assert left(stage.wait(stage.parameters.view_change_timeout_ns)) == [2]


def pause(stage: Stage) -> None:
    """Let a minute pass in which the replica does not run."""
    stage.now = Instant(stage.now.monotonic_ns + 60 * SECOND, stage.now.wall_ns + 60 * SECOND)


def awaiting_a_new_view() -> Stage:
    """Return replica 3 after it has read, in one round, a quorum of VIEW-CHANGEs that arrived during a pause."""
    stage = Stage(n=4, me=3)
    pause(stage)
    for peer in (0, 1, 2):
        stage.replica.absorb(Received(peer, stage.view_change(peer, view=1)), stage.now)
    stage.replica.settle(stage.now)
    return stage


def test_a_pause_does_not_extend_a_wait_that_begins_after_it() -> None:
    """A replica that read the VIEW-CHANGEs after a pause of an hour gave a silent new primary another hour."""
    stage = awaiting_a_new_view()
    assert left(stage.wait(stage.parameters.view_change_timeout_ns)) == [2]


@pytest.mark.parametrize("waited_percent", [5, 95])
def test_a_pause_leaves_a_quarter_of_the_timeout_to_read_the_new_view(waited_percent: int) -> None:
    stage = awaiting_a_new_view()
    timeout_ns = stage.parameters.view_change_timeout_ns
    stage.wait(timeout_ns * waited_percent // 100)
    pause(stage)
    assert [left(stage.wait(timeout_ns // 5)) for _ in range(2)] == [[], [2]]


def test_the_grace_after_a_pause_does_not_double_with_the_timeouts() -> None:
    stage = awaiting_a_new_view()
    timeout_ns = stage.parameters.view_change_timeout_ns
    stage.wait(timeout_ns)
    for peer in (0, 1, 2):
        stage.receive(peer, stage.view_change(peer, view=2))
    pause(stage)
    assert [left(stage.wait(timeout_ns // 5)) for _ in range(2)] == [[], [3]]


def test_a_pause_extends_the_wait_for_a_new_view_only_once() -> None:
    stage = awaiting_a_new_view()
    views = []
    for _ in range(2):
        pause(stage)
        views.append(left(stage.step(Tick())))
    assert views == [[], [2]]


def test_no_request_times_out_during_a_view_change(backup: Stage) -> None:
    """Otherwise a backup that left the view alone would run further and further ahead of its peers."""
    backup.step(ClientRequest(operation(1), TENANT))
    assert left(backup.wait(20 * SECOND)) == [1]
