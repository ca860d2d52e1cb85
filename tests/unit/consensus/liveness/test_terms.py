"""When a replica wants a primary's term to end.  The timeout is 2 s, so the shortest full term is 20 s of work."""

from typing import Any

import pytest
from msgspec.structs import replace

from bft.consensus.effects import Complained, ViewChangeCause
from bft.consensus.events import ClientRequest, Instant, Tick, Unreachable
from bft.consensus.liveness import terms
from bft.consensus.liveness.terms import TurnAround
from bft.protocol.messages import Authenticated, Complaint, Request, RequestKind, Status
from bft.protocol.parameters import MS, SECOND, Thresholds
from bft.protocol.voting import Obstacle
from bft.sim.signatures.symbolic import symbolic_certificate, symbolic_name
from tests.helpers.consensus.stage import Stage, sent

ALICE = b"alice".ljust(32, b".")
BOB = b"bob".ljust(32, b".")


class Backup:
    """The last replica.  The test plays the primaries, the other backups and two tenants."""

    def __init__(self, n: int = 4, **parameters) -> None:
        settings: dict[str, Any] = {"checkpoint_interval": 2048, "clock_bound_ns": 3600 * SECOND} | parameters
        self.stage = Stage(n=n, me=n - 1, request_timeout_ns=2 * SECOND, **settings)
        self.replica = self.stage.replica
        self.peers = range(n - 1)
        self._sessions: dict[bytes, int] = {}
        self._numbers = dict.fromkeys((ALICE, BOB), 0)
        for client in (ALICE, BOB):
            certificate = symbolic_certificate(client)
            registration = Request(client, 0, self.stage.now.wall_ns, 0, RequestKind.REGISTER, (certificate,))
            signed = self.stage.registry.mint(registration)
            self.execute(signed)
            self._sessions[client] = int.from_bytes(self.stage.executor.last_reply(signed).results[0])
        self.wait(2000)

    @property
    def complaint(self) -> ViewChangeCause | None:
        return self.replica.complaint

    @property
    def measured(self) -> TurnAround:
        measured = self.replica.turn_around()
        assert measured is not None
        return measured

    def wait(self, milliseconds: int) -> None:
        self.stage.wait(milliseconds * MS)

    def ask(self, client: bytes = ALICE, *, size: int = 1) -> Authenticated[Request]:
        number = self._numbers[client] = self._numbers[client] + 1
        message = Request(
            client, self._sessions[client], number, max(0, number - 9), RequestKind.APPLICATION, (bytes(size),)
        )
        request = self.stage.registry.mint(message)
        self.stage.step(ClientRequest(request, symbolic_name(client)))
        return request

    def register(self, number: int) -> Authenticated[Request]:
        client = (b"client %d" % number).ljust(32, b".")
        message = Request(client, 0, self.stage.now.wall_ns, 0, RequestKind.REGISTER, (symbolic_certificate(client),))
        request = self.stage.registry.mint(message)
        self.stage.step(ClientRequest(request, symbolic_name(client)))
        return request

    def execute(self, *requests: Authenticated[Request]) -> None:
        seq = self.replica.last_executed + 1
        self.stage.order(seq, *requests, view=self.replica.view)
        assert self.replica.last_executed == seq

    def calls(self, count: int, *, took_ms: int, client: bytes = ALICE, size: int = 1) -> None:
        for _ in range(count):
            request = self.ask(client, size=size)
            self.wait(took_ms)
            self.execute(request)

    def work(self, seconds: int) -> None:
        """Execute a prompt request twice a second."""
        for _ in range(2 * seconds):
            self.wait(490)
            self.calls(1, took_ms=10)

    def view_change_of(self, peer: int, view: int):
        prepared = self.replica._ordering.prepared_certificates()
        return self.stage.view_change(peer, view=view, prepared=prepared)

    def change_view(self) -> None:
        """Enter the next view that another replica leads."""
        view = self.replica.view + 1
        if view % self.stage.n == self.stage.me:
            view += 1
        changes = [self.view_change_of(peer, view) for peer in self.peers[: self.stage.quorum]]
        self.stage.receive(view % self.stage.n, self.stage.new_view(view, changes))
        assert self.replica.view == view

    def next_primary(self) -> None:
        self.change_view()
        self.wait(2000)

    def all_complain(self) -> None:
        view = self.replica.view
        for peer in self.peers:
            self.stage.receive(peer, Complaint(view))
        assert self.replica.view == view + 1


@pytest.fixture
def backup() -> Backup:
    return Backup()


@pytest.fixture
def experienced(backup: Backup) -> Backup:
    """Alice has waited 20 ms under the previous primary, so the backup tolerates 30 ms."""
    backup.calls(5, took_ms=20)
    backup.next_primary()
    return backup


# --- trials


@pytest.mark.parametrize(("calls", "took_ms"), [(50, 10), (5, 100)])
def test_a_trial_is_over_once_requests_have_waited_for_a_quarter_of_the_timeout(backup, calls, took_ms):
    backup.calls(calls - 1, took_ms=took_ms)
    assert backup.complaint is None
    backup.calls(1, took_ms=took_ms)
    assert backup.complaint is ViewChangeCause.TERM_OVER


def test_a_trial_reports_the_mean_wait_but_blames_nobody(backup):
    backup.calls(5, took_ms=100)
    assert (backup.measured.mean_ns, backup.measured.tolerated_ns, backup.measured.lost_ns) == (100 * MS, 0, 0)


def test_clients_that_register_one_by_one_set_no_par_for_their_load(backup):
    for number in range(40):
        registration = backup.register(number)
        backup.wait(15)
        backup.execute(registration)
    assert backup.complaint is None, "the trial has not even begun"
    backup.calls(4, took_ms=150)
    backup.next_primary()
    backup.calls(20, took_ms=150)
    assert backup.complaint is None


def test_a_delayed_registration_does_not_hide_the_waits_of_later_requests(backup):
    backup.register(0)
    backup.wait(100)
    backup.calls(1, took_ms=20)
    assert backup.replica._terms._waits[None].mean_ns == 20 * MS


def test_a_frozen_primary_is_slow_even_in_a_trial(backup):
    backup.ask()
    backup.wait(500)
    assert backup.complaint is ViewChangeCause.SLOW_PRIMARY


def test_a_trial_sets_the_par_only_until_a_regular_term_can(experienced):
    """Otherwise a load that grows after the trial would end one term after another."""
    experienced.calls(5, took_ms=200)
    experienced.next_primary()
    experienced.calls(1, took_ms=10)
    assert experienced.measured.tolerated_ns == 300 * MS


# --- the par


@pytest.mark.parametrize("took_ms", [20, 300])
def test_a_primary_may_take_half_as_long_again_as_its_predecessor(backup, took_ms):
    backup.calls(5, took_ms=took_ms)
    backup.next_primary()
    backup.calls(1, took_ms=10)
    assert backup.measured.tolerated_ns == 1.5 * took_ms * MS


@pytest.mark.parametrize(
    ("took_ms", "par_ms"),
    [((20, 300), 20), ((300, 20), 20), ((9, 9, 20, 300, 400), 20), ((9, 9, 20, 300, 400, 200), 200)],
)
def test_the_par_comes_from_the_fastest_of_the_last_primaries(took_ms, par_ms):
    backup = Backup(n=7)
    for each in took_ms:
        backup.calls(2, took_ms=each)
        backup.next_primary()
    backup.calls(1, took_ms=10)
    assert backup.measured.tolerated_ns == 1.5 * par_ms * MS


def test_one_slow_primary_of_seven_does_not_set_the_par_for_its_accomplice():
    backup = Backup(n=7)
    backup.calls(2, took_ms=300)
    backup.next_primary()
    backup.calls(1, took_ms=10)
    assert backup.measured.tolerated_ns == 0


def test_a_primary_that_leads_again_is_not_compared_with_itself(backup):
    backup.calls(2, took_ms=300)
    while backup.replica.view < 4:
        backup.next_primary()
    backup.calls(1, took_ms=10)
    assert backup.measured.tolerated_ns == 0


def test_an_accomplice_that_waits_long_does_not_raise_the_par_of_another_tenant(backup):
    backup.calls(5, took_ms=20)
    backup.calls(20, took_ms=400, client=BOB)
    backup.next_primary()
    backup.calls(3, took_ms=230)
    assert backup.complaint is ViewChangeCause.SLOW_PRIMARY


def test_one_lucky_wait_does_not_set_a_tenants_par(backup):
    backup.calls(1, took_ms=20)
    backup.calls(9, took_ms=220, client=BOB)
    backup.next_primary()
    backup.calls(1, took_ms=400)
    assert backup.measured.lost_ns == 100 * MS


def test_one_long_wait_sets_the_par_of_a_tenant_that_is_slower_than_everyone(backup):
    backup.calls(1, took_ms=400)
    backup.calls(9, took_ms=20, client=BOB)
    backup.next_primary()
    backup.calls(9, took_ms=10, client=BOB)
    backup.calls(2, took_ms=400)
    assert backup.complaint is None


# --- lost time


def test_a_backup_complains_once_a_tenant_has_lost_a_quarter_of_a_timeout(experienced):
    experienced.calls(4, took_ms=130)
    assert experienced.complaint is None
    experienced.calls(1, took_ms=130)
    assert experienced.complaint is ViewChangeCause.SLOW_PRIMARY


def test_a_backup_keeps_voting_if_no_other_replica_shares_its_complaint(experienced):
    experienced.calls(10, took_ms=130)
    assert sent(experienced.stage.effects, Complaint)
    assert experienced.replica.active


def test_prompt_requests_make_up_for_late_ones(experienced):
    experienced.calls(5, took_ms=130)
    experienced.calls(1, took_ms=10)
    assert experienced.complaint is None


def test_good_behaviour_saves_no_more_than_one_timeout(experienced):
    experienced.calls(200, took_ms=3)
    experienced.calls(6, took_ms=431)
    assert experienced.complaint is None
    experienced.calls(1, took_ms=431)
    assert experienced.complaint is ViewChangeCause.SLOW_PRIMARY


def test_a_delay_counts_once_however_many_requests_wait(experienced):
    requests = [experienced.ask(client) for client in (ALICE, BOB)]
    experienced.wait(330)
    for request in requests:
        experienced.execute(request)
    assert experienced.measured.lost_ns == 300 * MS


def test_prompt_service_for_an_accomplice_does_not_make_up_for_delaying_a_tenant(experienced):
    for _ in range(2):
        request = experienced.ask()
        experienced.calls(30, took_ms=10, client=BOB)
        experienced.execute(request)
    assert experienced.complaint is ViewChangeCause.SLOW_PRIMARY


def test_a_prompt_request_does_not_hide_the_delay_of_the_same_tenants_older_one(experienced):
    for _ in range(2):
        held = experienced.ask()
        experienced.wait(400)
        experienced.calls(1, took_ms=10)
        experienced.execute(held)
    assert experienced.complaint is ViewChangeCause.SLOW_PRIMARY


def test_delays_add_up_across_tenants(experienced):
    for client in (ALICE, BOB):
        experienced.calls(1, took_ms=330, client=client)
    assert experienced.complaint is ViewChangeCause.SLOW_PRIMARY


def test_only_a_limited_number_of_tenants_is_measured_separately(experienced, monkeypatch):
    monkeypatch.setattr(terms, "_TENANTS_MEASURED", 2)
    for client in (ALICE, BOB):
        experienced.calls(1, took_ms=10, client=client)
    assert len(experienced.replica._terms._waits) == 2


def test_large_requests_are_not_judged(experienced):
    experienced.calls(2, took_ms=900, size=200_000)
    assert experienced.complaint is None


def test_a_new_primary_does_not_inherit_lost_time(experienced):
    experienced.calls(5, took_ms=130)
    experienced.next_primary()
    assert experienced.complaint is None


def test_a_complaint_about_lost_time_ends_when_the_cluster_is_idle(experienced):
    experienced.calls(5, took_ms=130)
    experienced.wait(12_000)
    assert experienced.complaint is None


# --- a wait that is still going on


def test_a_frozen_primary_is_slow_long_before_the_timeout(experienced):
    experienced.ask()
    experienced.wait(529)
    assert not sent(experienced.stage.effects, Complaint)
    experienced.wait(1)
    assert sent(experienced.stage.effects, Complaint)


@pytest.mark.parametrize("pauses", [1, 2])
def test_a_backup_that_was_paused_itself_excuses_the_primary_only_once(experienced, pauses):
    experienced.ask()
    for _ in range(pauses):
        now = experienced.stage.now
        experienced.stage.now = Instant(now.monotonic_ns + 700 * MS, now.wall_ns + 700 * MS)
        experienced.stage.step(Tick())
    assert bool(sent(experienced.stage.effects, Complaint)) == (pauses > 1)


def test_every_primary_leads_for_at_least_one_timeout(experienced):
    experienced.change_view()
    experienced.calls(6, took_ms=330)
    assert experienced.complaint is None
    experienced.wait(20)
    assert sent(experienced.stage.effects, Complaint)


# --- the length of a term


def test_an_idle_cluster_ends_no_term(backup):
    for _ in range(10):
        backup.wait(60_000)
        backup.calls(1, took_ms=10)
    assert not sent(backup.stage.effects, Complaint)


def test_a_term_without_a_checkpoint_ends_after_half_as_much_work_again(experienced):
    experienced.work(29)
    assert experienced.complaint is None
    experienced.work(1)
    assert experienced.complaint is ViewChangeCause.TERM_OVER


def seconds_until_over(backup: Backup) -> int:
    seconds = 0
    while backup.complaint is None:
        backup.work(1)
        seconds += 1
    return seconds


def test_terms_grow_up_to_a_limit(monkeypatch):
    """Without checkpoints, each one takes half as long again as its length."""
    monkeypatch.setattr(terms, "_LONGEST_TERM", 8)
    backup = Backup(thresholds=Thresholds(term_timeouts=1))
    lengths = []
    for _ in range(4):
        lengths.append(seconds_until_over(backup))
        backup.change_view()
    assert lengths == [3, 9, 24, 24]


@pytest.mark.parametrize(("short_terms", "seconds"), [(1, 15), (2, 3)])
def test_one_slow_replica_does_not_shorten_the_terms_but_two_short_terms_do(short_terms, seconds):
    """Otherwise a tenant could buy a faulty primary a long term with a high par, by slowing short terms down."""
    backup = Backup(thresholds=Thresholds(term_timeouts=1))
    backup.work(5)
    backup.change_view()
    for _ in range(short_terms):
        backup.work(1)
        backup.change_view()
    assert seconds_until_over(backup) == seconds


def test_a_slow_primary_does_not_get_a_longer_term():
    backup = Backup(thresholds=Thresholds(term_timeouts=1))
    backup.calls(2, took_ms=1500, size=200_000)
    assert backup.complaint is ViewChangeCause.TERM_OVER


def test_a_lone_complaint_about_a_full_term_ends_when_the_cluster_is_idle(backup):
    backup.work(30)
    backup.wait(12_000)
    assert backup.complaint is None


def test_a_cluster_that_tolerates_no_fault_has_no_terms():
    backup = Backup(n=3)
    backup.calls(3, took_ms=900)
    assert backup.complaint is None


# --- the ration


@pytest.mark.parametrize(("changes", "complaint"), [(2, ViewChangeCause.TERM_OVER), (3, None)])
def test_three_view_changes_use_up_the_ration(backup, changes, complaint):
    for _ in range(changes):
        backup.change_view()
    backup.calls(5, took_ms=450)
    assert backup.complaint is complaint


@pytest.mark.parametrize(("n", "changes"), [(4, 3), (4, 9), (7, 9)])
def test_a_slow_primary_is_replaced_after_one_price_however_many_changes_were_forced(n, changes):
    backup = Backup(n=n)
    for _ in range(changes):
        backup.change_view()
    backup.calls(11, took_ms=450)
    assert not sent(backup.stage.effects, Complaint)
    backup.wait(50)
    assert sent(backup.stage.effects, Complaint)


def test_slow_view_changes_do_not_refill_the_ration():
    """Otherwise complaints could end every view before the timeouts have doubled enough for a slow network."""
    backup = Backup(n=7)
    for _ in range(4):
        backup.all_complain()
        backup.wait(9000)
        view = backup.replica.view
        backup.stage.receive(
            view, backup.stage.new_view(view, [backup.view_change_of(peer, view) for peer in range(5)])
        )
    backup.wait(2000)
    backup.ask()
    backup.wait(1000)
    assert backup.complaint is None


# --- the view change


def begin_view_change_without(backup: Backup, absent: int | None) -> None:
    backup.all_complain()
    for peer in backup.peers:
        if peer != absent:
            backup.stage.receive(peer, backup.view_change_of(peer, backup.replica.view))


@pytest.mark.parametrize(("absent", "complaint"), [(1, ViewChangeCause.ABSENT_PRIMARY), (0, None)])
def test_a_next_primary_that_does_not_join_is_not_worth_a_timeout(backup, absent, complaint):
    begin_view_change_without(backup, absent)
    backup.wait(249)
    assert backup.complaint is None
    backup.wait(1)
    assert backup.complaint is complaint


def test_the_ration_keeps_a_view_change_for_an_absent_primary(backup):
    backup.change_view()
    backup.stage.receive(0, backup.stage.new_view(4, [backup.view_change_of(peer, 4) for peer in backup.peers]))
    begin_view_change_without(backup, 1)
    backup.wait(250)
    assert backup.complaint is ViewChangeCause.ABSENT_PRIMARY


def test_a_dead_next_primary_is_passed_over_at_once(backup):
    backup.stage.step(Unreachable(1))
    begin_view_change_without(backup, 1)
    assert Complained(1, ViewChangeCause.UNREACHABLE_PRIMARY) in backup.stage.effects


def test_a_view_that_no_quorum_has_reached_is_not_left_by_complaint(backup):
    """The bound V for an amnesiac depends on this."""
    backup.stage.step(Unreachable(1))
    backup.all_complain()
    for peer in backup.peers:
        backup.stage.receive(peer, Complaint(1))
    assert backup.replica.view == 1


def test_passing_over_an_absent_primary_doubles_no_timeout(backup):
    begin_view_change_without(backup, 1)
    backup.wait(250)
    backup.all_complain()
    assert not backup.replica.are_timeouts_doubled


def test_a_timeout_doubles_although_the_replica_complains(backup):
    begin_view_change_without(backup, 1)
    backup.wait(backup.stage.parameters.view_change_timeout_ns // MS)
    assert (backup.replica.view, backup.replica.are_timeouts_doubled) == (2, True)


def obstacle_of(backup: Backup) -> Obstacle | None:
    return backup.replica.obstacle(backup.stage.now.monotonic_ns, (), disk_hangs=False)


@pytest.mark.parametrize(("worked_s", "obstacle"), [(30, None), (1, Obstacle.VIEW_CHANGE)])
def test_a_replica_counts_as_voting_during_a_planned_view_change(backup, worked_s, obstacle):
    backup.work(worked_s)
    backup.all_complain()
    assert obstacle_of(backup) is obstacle


@pytest.mark.parametrize(("calls", "obstacle"), [(3, None), (2, Obstacle.VIEW_CHANGE)])
def test_the_end_of_a_trial_is_planned_once_half_of_it_is_served(backup, calls, obstacle):
    backup.calls(calls, took_ms=100)
    backup.all_complain()
    assert obstacle_of(backup) is obstacle


def test_a_planned_view_change_that_hangs_is_an_obstacle(backup):
    backup.work(30)
    backup.all_complain()
    backup.wait(3000)
    assert obstacle_of(backup) is Obstacle.VIEW_CHANGE


def test_peers_count_as_voting_during_a_planned_view_change(backup):
    backup.work(30)
    status = sent(backup.stage.effects, Status)[-1]
    backup.stage.receive(0, replace(status, clock_ns=1))
    backup.all_complain()
    backup.stage.receive(0, replace(status, view=1, active=False))
    assert backup.replica.views_of_peers(backup.stage.now.monotonic_ns) == {0: 1}
