"""How a backup judges the primary by the time that it costs."""

import pytest
from msgspec.structs import replace

from bft.consensus.effects import ViewChangeCause
from bft.consensus.events import ClientRequest, Instant, Received, Tick
from bft.consensus.liveness.slow_primary import LostTime, Round, TurnAround
from bft.protocol.messages import (
    Authenticated,
    Batch,
    Batches,
    CertifiedBatch,
    Complaint,
    PreparedCertificate,
    Request,
    RequestKind,
    Status,
)
from bft.protocol.parameters import MS, SECOND, Thresholds
from bft.sim.signatures.symbolic import symbolic_certificate, symbolic_name
from tests.consensus.paper.stage import Stage, sent

ALICE = b"alice".ljust(32, b".")
BOB = b"bob".ljust(32, b".")
LEAST_MS = 8


class Backup:
    """Replica 3 of four with a timeout of 2 s.  The test plays the primary, the other backups and two tenants."""

    def __init__(self, *, round_trip_ms: int = 1, **parameters) -> None:
        self.stage = Stage(
            n=4,
            me=3,
            request_timeout_ns=2 * SECOND,
            thresholds=Thresholds(prompt_requests=16),
            **{"checkpoint_interval": 512} | parameters,
        )
        self._round_trip_ns = round_trip_ms * MS
        self._batches: dict[int, Batch] = {}
        self._sessions: dict[bytes, int] = {}
        self._numbers = dict.fromkeys((ALICE, BOB), 0)
        self.stage.step(Tick(round_trip_ns=self._round_trip_ns))
        for client in (ALICE, BOB):
            registration = Request(
                client, 0, self.stage.now.wall_ns, 0, RequestKind.REGISTER, (symbolic_certificate(client),)
            )
            signed = self.stage.registry.mint(registration)
            self.commit(self.propose(signed))
            self._sessions[client] = int.from_bytes(self.stage.executor.last_reply(signed).results[0])

    @property
    def has_complained(self) -> bool:
        return bool(sent(self.stage.effects, Complaint))

    @property
    def has_measured(self) -> bool:
        return self.stage.replica.turn_around(self.stage.now.monotonic_ns) is not None

    @property
    def measured(self) -> TurnAround:
        measured = self.stage.replica.turn_around(self.stage.now.monotonic_ns)
        assert measured is not None
        return measured

    def skip(self, milliseconds: float) -> None:
        """Let time pass in which the replica does not run."""
        now = self.stage.now
        self.stage.now = Instant(now.monotonic_ns + int(milliseconds * MS), now.wall_ns + int(milliseconds * MS))

    def wait(self, milliseconds: int) -> None:
        for done in range(0, milliseconds, 200):
            self.skip(min(200, milliseconds - done))
            self.stage.step(Tick(round_trip_ns=self._round_trip_ns))

    def request(self, client: bytes = ALICE, *, size: int = 1) -> Authenticated[Request]:
        number = self._numbers[client] = self._numbers[client] + 1
        acked = max(0, number - 100)
        return self.stage.registry.mint(
            Request(client, self._sessions[client], number, acked, RequestKind.APPLICATION, (bytes(size),))
        )

    def relay(self, client: bytes = ALICE, *, size: int = 1) -> Authenticated[Request]:
        """Give the backup a request, at a pace at which it relays a small one immediately."""
        self.wait(13)
        request = self.request(client, size=size)
        self.stage.step(ClientRequest(request, symbolic_name(client)))
        return request

    def propose(self, *requests, seq: int = 0, queued_ms: int = 0, receiving_ms: int = 0) -> int:
        stage = self.stage
        seq = seq or max(self._batches, default=0) + 1
        batch = self._batches[seq] = Batch(stage.now.wall_ns, requests, (), stage.executor.time_ns or stage.now.wall_ns)
        proposal = stage.proposal(view=stage.replica.view, seq=seq, batch=batch)
        arrived_ns = stage.now.monotonic_ns - queued_ms * MS
        stage.step(Received(stage.replica.primary, proposal, arrived_ns, receiving_ms * MS))
        return seq

    def commit(self, seq: int, *, execution_ms: int = 0) -> None:
        stage = self.stage
        for peer in range(3):
            vote = stage.commit(peer, view=stage.replica.view, seq=seq, digest=self._batches[seq].digest)
            stage.effects += stage.replica.absorb(Received(peer, vote), stage.now)
        began_ns = stage.now.monotonic_ns
        self.skip(execution_ms)
        stage.replica.note_round(Round(began_ns, stage.now.monotonic_ns, stage.now.monotonic_ns))
        stage.effects += stage.replica.settle(stage.now)
        assert stage.replica.last_executed == seq

    def calls(self, count: int, *, took_ms: int, commit_ms: int = 2, client=ALICE, size: int = 1, **arrival) -> None:
        for _ in range(count):
            request = self.relay(client, size=size)
            self.wait(took_ms)
            seq = self.propose(request, **arrival)
            self.wait(commit_ms)
            self.commit(seq)

    def prepared(self) -> tuple[PreparedCertificate, ...]:
        view = self.stage.replica.view
        return tuple(self.stage.prepared(view=view, seq=seq, digest=each.digest) for seq, each in self._batches.items())

    def change_view(self, *, by: int = 1) -> None:
        stage = self.stage
        view = stage.replica.view + by
        changes = [stage.view_change(peer, view=view, prepared=self.prepared()) for peer in range(3)]
        stage.receive(view % 4, stage.new_view(view, changes))
        assert stage.replica.view == view
        stage.effects.clear()


@pytest.fixture
def backup() -> Backup:
    return Backup()


# --- lost time


@pytest.mark.parametrize(("took_ms", "tolerated"), [(900, 2), (400, 5), (50, 48)])
def test_a_backup_complains_once_the_delays_add_up_to_a_timeout(backup, took_ms, tolerated):
    backup.calls(tolerated, took_ms=took_ms)
    assert not backup.has_complained
    backup.calls(1, took_ms=took_ms)
    assert backup.has_complained


def test_the_backup_reports_the_turn_around_its_tolerance_and_the_lost_time(backup):
    assert not backup.has_measured
    backup.calls(1, took_ms=108, commit_ms=0)
    assert backup.measured == TurnAround(1, 108 * MS, LEAST_MS * MS, 100 * MS, 2 * SECOND)


def test_measurements_are_reported_only_for_a_minute(backup):
    backup.calls(1, took_ms=108)
    backup.skip(60_000)
    assert not backup.has_measured


def test_prompt_requests_make_up_for_a_late_one(backup):
    backup.calls(1, took_ms=108)
    backup.calls(15, took_ms=1)
    assert backup.measured.lost_ns == 0


def test_prompt_requests_cannot_be_saved_up(backup):
    backup.calls(50, took_ms=0)
    backup.calls(6, took_ms=400)
    assert backup.has_complained


def test_a_few_prompt_requests_do_not_hide_long_delays(backup):
    for _ in range(6):
        backup.calls(1, took_ms=400)
        backup.calls(3, took_ms=1)
    assert backup.has_complained


def test_delays_that_are_minutes_apart_do_not_add_up():
    lost = LostTime()
    sums = [lost.add(SECOND, now_ns=minute * 120 * SECOND, timeout_ns=2 * SECOND) for minute in range(1, 9)]
    assert set(sums) == {SECOND}


def test_a_burst_of_prompt_requests_makes_up_for_no_more_time_than_it_lasts():
    lost = LostTime()
    lost.add(SECOND, now_ns=9 * SECOND, timeout_ns=2 * SECOND)
    sums = [lost.add(-100 * MS, now_ns=9 * SECOND + each * MS, timeout_ns=2 * SECOND) for each in range(50)]
    assert sums[-1] > 800 * MS


def test_a_short_delay_does_not_mask_a_long_one_that_ends_with_it():
    lost = LostTime()
    lost.add(MS, now_ns=9 * SECOND, timeout_ns=2 * SECOND)
    assert lost.add(SECOND, now_ns=9 * SECOND, timeout_ns=2 * SECOND) == SECOND


def test_two_long_pauses_of_the_primary_do_not_end_its_view(backup):
    backup.calls(2, took_ms=1900)
    assert not backup.has_complained


def test_a_delay_counts_once_however_many_requests_wait(backup):
    requests = [backup.relay() for _ in range(10)]
    backup.wait(800)
    for request in requests:
        backup.commit(backup.propose(request))
    assert backup.measured.lost_ns < SECOND


def test_prompt_service_for_an_accomplice_does_not_make_up_for_leaving_a_tenant_out():
    backup = Backup(round_trip_ms=20)
    for _ in range(5):
        victim = backup.relay(ALICE)
        backup.calls(30, took_ms=1, client=BOB)
        backup.commit(backup.propose(victim))
    assert backup.has_complained


def test_the_delays_of_different_tenants_add_up(backup):
    backup.calls(3, took_ms=400, client=ALICE)
    backup.calls(3, took_ms=400, client=BOB)
    assert backup.has_complained


@pytest.mark.parametrize(("later_ms", "complains"), [(7000, True), (11_000, False)])
def test_the_complaint_is_repeated_for_five_timeouts_after_the_last_delay(backup, later_ms, complains):
    backup.calls(3, took_ms=900)
    backup.wait(later_ms)
    backup.stage.effects.clear()
    backup.wait(2000)
    assert backup.has_complained == complains


def test_a_backup_keeps_voting_if_no_other_replica_shares_its_complaint(backup):
    backup.calls(10, took_ms=400)
    assert backup.has_complained
    assert (backup.stage.replica.view, backup.stage.replica.active) == (0, True)


# --- what is not held against the primary


def test_a_slow_network_is_not_blamed_on_the_primary():
    backup = Backup(round_trip_ms=200)
    backup.calls(3, took_ms=500, commit_ms=200)
    assert backup.measured.lost_ns == 0


def test_a_distant_backup_does_not_blame_the_primary_for_its_own_round_trip():
    """The votes of the others arrive together with the proposal, so the commit time shows nothing."""
    backup = Backup(round_trip_ms=200)
    backup.calls(3, took_ms=210, commit_ms=0)
    assert backup.measured.lost_ns == 0


def test_an_expensive_batch_just_ahead_of_a_request_is_not_blamed_on_the_primary(backup):
    """A client can do this for every request that the backups see, and keep the usual commit time short."""
    backup.calls(10, took_ms=1)
    backup.commit(backup.propose(backup.request()), execution_ms=100)
    backup.calls(1, took_ms=200)
    assert backup.measured.lost_ns == 0


def test_requests_that_were_never_relayed_are_not_judged(backup):
    request = backup.request()
    backup.wait(900)
    backup.commit(backup.propose(request))
    assert not backup.has_measured


def test_large_requests_are_not_judged(backup):
    """A correct primary proposes small requests first."""
    backup.calls(1, took_ms=900, size=100_000)
    assert not backup.has_measured


@pytest.mark.parametrize(("waiting", "is_judged"), [(2, True), (3, False)])
def test_nothing_is_judged_while_more_relays_wait_than_fit_in_a_batch(waiting, is_judged):
    backup = Backup(batch_requests_max=2)
    requests = [backup.relay() for _ in range(waiting)]
    backup.wait(900)
    for request in requests:
        backup.commit(backup.propose(request))
    assert backup.has_measured == is_judged


def test_the_time_that_a_proposal_waits_inside_the_backup_is_not_blamed_on_the_primary(backup):
    backup.calls(3, took_ms=800, queued_ms=795)
    assert backup.measured.lost_ns == 0


def test_a_tenant_that_keeps_the_backup_from_noticing_a_proposal_cannot_blame_the_primary(backup):
    request = backup.relay()
    began_ns = backup.stage.now.monotonic_ns
    backup.skip(80)
    backup.stage.replica.note_round(Round(began_ns, began_ns, backup.stage.now.monotonic_ns))
    backup.commit(backup.propose(request))
    assert backup.measured.lost_ns == 0


def test_a_pause_of_the_backup_is_not_blamed_on_the_primary(backup):
    request = backup.relay()
    backup.skip(1000)
    backup.commit(backup.propose(request))
    assert not backup.has_measured


def test_a_wait_at_the_high_watermark_is_not_blamed_on_the_primary():
    backup = Backup(checkpoint_interval=2)
    root = backup.stage.replica.state_root
    for _ in range(2):
        backup.commit(backup.propose(backup.request()))
    request = backup.relay()
    backup.wait(900)
    for peer in range(3):
        backup.stage.receive(peer, backup.stage.checkpoint(peer, seq=2, root=root))
    backup.commit(backup.propose(request))
    assert not backup.has_measured


def test_the_transfer_of_a_large_batch_on_a_slow_link_is_not_blamed_on_the_primary(backup):
    request = backup.relay()
    backup.wait(800)
    backup.commit(backup.propose(request, backup.request(size=500_000), receiving_ms=700))
    assert backup.measured.lost_ns == 0


# --- what does not save a slow primary


def test_dripping_the_bytes_of_a_small_proposal_is_no_excuse(backup):
    backup.calls(3, took_ms=800, receiving_ms=790)
    assert backup.has_complained


def test_padding_a_batch_excuses_only_what_its_transfer_may_take(backup):
    for _ in range(3):
        request = backup.relay()
        backup.wait(900)
        backup.commit(backup.propose(request, backup.request(size=600_000)))
    assert backup.has_complained


@pytest.mark.parametrize("is_fresh", [True, False])
def test_only_fresh_requests_in_earlier_batches_count_as_a_saturated_link(backup, is_fresh):
    large = backup.request(BOB, size=200_000)
    if not is_fresh:
        backup.commit(backup.propose(large))
    request = backup.relay()
    backup.wait(600)
    backup.commit(backup.propose(large))
    backup.commit(backup.propose(request))
    assert (backup.measured.lost_ns == 0) == is_fresh


def test_keeping_the_backup_busy_does_not_raise_the_tolerance(backup):
    backup.calls(3, took_ms=1200, queued_ms=400)
    assert backup.has_complained


def test_an_expensive_batch_long_ago_is_no_excuse(backup):
    backup.calls(10, took_ms=1)
    backup.commit(backup.propose(backup.request()), execution_ms=300)
    backup.wait(400)
    backup.calls(3, took_ms=800)
    assert backup.has_complained


def test_a_request_behind_a_gap_counts_as_waiting_until_the_gap_is_filled(backup):
    for gap in (3, 5, 7):
        backup.propose(backup.relay(), seq=gap + 1)
        backup.wait(800)
        backup.commit(backup.propose(backup.request(), seq=gap))
        backup.commit(gap + 1)
    assert backup.has_complained


def test_a_request_behind_many_other_batches_counts_as_waiting_until_it_enters_the_pipeline(backup):
    request = backup.relay()
    filler = [backup.propose(backup.request()) for _ in range(60)]
    for seq in (*filler, backup.propose(request)):
        backup.wait(2)
        backup.commit(seq)
    assert backup.measured.lost_ns > 100 * MS


# --- a primary that delays its COMMIT


@pytest.mark.parametrize("dispute", ["none", "complaint", "departure"])
def test_a_long_wait_for_votes_counts_only_while_a_peer_disputes_the_view(backup, dispute):
    if dispute == "complaint":
        backup.stage.receive(1, Complaint(0))
    elif dispute == "departure":
        prepared = backup.prepared()
        backup.stage.receive(1, backup.stage.view_change(1, view=1, prepared=prepared))
    backup.calls(1, took_ms=1, commit_ms=800)
    assert (backup.measured.lost_ns > 700 * MS) == (dispute != "none")


def test_a_false_complaint_does_not_make_a_long_execution_count_against_the_primary(backup):
    backup.stage.receive(1, Complaint(0))
    backup.commit(backup.propose(backup.relay()), execution_ms=300)
    assert backup.measured.lost_ns == 0


def test_a_backup_complains_once_a_batch_that_it_refused_has_committed(backup):
    stage = backup.stage
    stale = Batch(stage.now.wall_ns - 31 * SECOND, (backup.request(),))
    stage.receive(0, stage.proposal(seq=3, batch=stale))
    for peer in (1, 2):
        stage.receive(peer, replace(sent(stage.effects, Status)[-1], last_executed=3))
    backup.wait(2400)
    assert not backup.has_complained
    commits = tuple(stage.commit(peer, seq=3, digest=stale.digest) for peer in range(3))
    for peer in (1, 2):
        stage.receive(peer, Batches((CertifiedBatch(stale, commits),)))
    assert stage.replica.complaint is ViewChangeCause.INVALID_PROPOSAL


# --- a cluster in which no primary is fast enough


def tolerated_ms_after_views(backup: Backup, *took_ms: int) -> float:
    for each in took_ms:
        backup.calls(3, took_ms=each)
        backup.change_view()
    backup.calls(1, took_ms=1)
    return backup.measured.tolerated_ns / MS


def test_a_new_primary_does_not_inherit_lost_time(backup):
    backup.calls(2, took_ms=900)
    backup.change_view()
    backup.calls(2, took_ms=900)
    assert not backup.has_complained


def test_a_slow_primary_that_leads_again_resumes_with_its_lost_time(backup):
    backup.calls(3, took_ms=900)
    backup.change_view(by=4)
    backup.calls(1, took_ms=20)
    assert backup.has_complained


def test_f_slow_primaries_do_not_raise_the_tolerance(backup):
    assert tolerated_ms_after_views(backup, 900, 1) == LEAST_MS


def test_the_tolerance_doubles_after_more_than_f_slow_primaries(backup):
    assert tolerated_ms_after_views(backup, 900, 900) == 2 * LEAST_MS


@pytest.mark.parametrize(("took_ms", "tolerated_ms"), [(1, LEAST_MS), (12, 2 * LEAST_MS)])
def test_the_tolerance_is_halved_again_only_if_half_is_enough(backup, took_ms, tolerated_ms):
    tolerated_ms_after_views(backup, 900, 900)
    backup.calls(48, took_ms=took_ms)
    assert backup.measured.tolerated_ns == tolerated_ms * MS


# --- a client that races its own session


def test_a_request_is_not_measured_if_its_session_closed_after_the_relay():
    backup = Backup(sessions_per_client_max=1)
    request = backup.relay()
    evicting = Request(ALICE, 0, backup.stage.now.wall_ns, 0, RequestKind.REGISTER, (symbolic_certificate(ALICE),))
    backup.commit(backup.propose(backup.stage.registry.mint(evicting)))
    backup.wait(400)
    backup.commit(backup.propose(request))
    assert not backup.has_measured


@pytest.mark.parametrize(
    ("client", "size", "is_accepted"), [(ALICE, 20_000, True), (BOB, 20_000, False), (ALICE, 200_000, False)]
)
def test_the_primary_accepts_a_small_relay_whose_registration_is_in_flight(client, size, is_accepted):
    stage = Stage(n=4, me=0)
    registration = Request(ALICE, 0, stage.now.wall_ns, 0, RequestKind.REGISTER, (symbolic_certificate(ALICE),))
    stage.step(ClientRequest(stage.registry.mint(registration), symbolic_name(ALICE)))
    stage.receive(1, stage.registry.mint(Request(client, 1, 1, 0, RequestKind.APPLICATION, (bytes(size),))))
    assert stage.replica.has_relays == is_accepted
