"""Which requests a replica accepts from clients and peers.

In particular, a correct primary accepts every request for which a backup runs a timer.
"""

import heapq
import itertools
import random
from typing import Any

import pytest

from bft.consensus.effects import Broadcast, Executed, Proposed, Send
from bft.consensus.events import ClientGone, ClientRequest, Instant, Received, Throttled, Tick
from bft.consensus.ports import Disposition, Upgrade
from bft.governance.pending_commands import CommandKind
from bft.protocol.messages import Authenticated, Batch, Prepare, Proposal, Request, RequestKind
from bft.protocol.parameters import MS, SECOND, Thresholds
from bft.protocol.rejections import Rejection
from bft.sim.signatures.symbolic import symbolic_certificate, symbolic_name
from tests.helpers.consensus.requests import SESSION, operation, outcomes, register
from tests.helpers.consensus.stage import CLIENT, TENANT, Stage, left, rejections, sent
from tests.helpers.consensus.symbolic_proposals import symbolic_proposal
from tests.unit.consensus.tenants import EXPENSIVE, ask, commit, key_of, proposed, request_of, with_tenants

TIMEOUT_NS = 2 * SECOND
STRANGER = 200  # a tenant without a session


# --- replies


def test_a_backup_reports_an_unknown_session_even_if_not_contacted_by_the_client() -> None:
    """Otherwise a client that is less than a commit's delay from some replicas would never get two matching replies."""
    assert len(outcomes(with_tenants(1).order(2, request_of(STRANGER, 1)))) == 1


def test_a_primary_cannot_make_a_backup_send_a_result_again() -> None:
    """A result can be megabytes long, and the primary can order the request as often as it likes."""
    backup, request = with_tenants(1), request_of(0, 1)
    ask(backup, request)
    assert len(outcomes(backup.order(2, request, request))) == 1
    assert outcomes(backup.order(3, request)) == []


def test_a_request_without_a_session_is_not_relayed_again_after_a_state_transfer() -> None:
    """The skipped batches may have contained it, and the primary would order it after each relay."""
    backup, of_session = with_tenants(1), request_of(0, 1)
    ask(backup, request_of(STRANGER, 1))
    ask(backup, of_session)
    backup.replica._pending.on_state()
    assert set(sent(backup.wait(TIMEOUT_NS // 2), Request)) == {of_session.message}


# --- from clients


@pytest.mark.parametrize("me", [0, 1], ids=["primary", "backup"])
@pytest.mark.parametrize(
    ("tenant", "size", "refused"), [(STRANGER, 1000, []), (STRANGER, 20_000, [Rejection.NO_SESSION]), (0, 20_000, [])]
)
def test_a_request_without_a_session_has_to_be_small(me: int, tenant: int, size: int, refused: list[Rejection]) -> None:
    assert rejections(ask(with_tenants(me), request_of(tenant, 1, size=size))) == refused


def test_executing_either_of_two_requests_with_the_same_id_clears_both() -> None:
    backup = with_tenants(1)
    first, second = request_of(0, 1), request_of(0, 1, size=5)
    assert rejections(ask(backup, first, first, second)) == [Rejection.CONFLICTING]
    backup.order(2, second)
    assert backup.replica.sizes["pending"] == 0
    assert left(backup.wait(2 * TIMEOUT_NS)) == []


def test_all_keys_of_a_tenant_share_one_quota() -> None:
    backup = with_tenants(1, pending_bytes_per_tenant_max=200_000)
    happened = [backup.step(ClientRequest(request_of(key, 1, size=40_000), "one name")) for key in range(3)]
    assert list(map(rejections, happened)) == [[], [], [Rejection.OVERLOADED]]


def test_a_disconnect_drops_pending_requests_unless_their_timers_are_running() -> None:
    """Otherwise ten tenants could leave 64 MB of requests behind, which would occupy memory for minutes."""
    backup = with_tenants(1)
    for key in (0, 1):
        for number in (1, 2, 3):
            backup.step(ClientRequest(request_of(key, number, size=100_000), "one name"))
    backup.step(ClientGone(key_of(0), "one name"))
    assert backup.replica.sizes["pending"] == 1 + 3


def test_executed_requests_leave_nothing_behind_at_the_primary() -> None:
    primary = with_tenants(0)
    happened = ask(primary, request_of(0, 1)) + primary.receive(1, request_of(1, 1))
    while happened:
        happened = commit(primary, happened)
    assert (primary.replica.sizes["pending"], primary.replica.sizes["proposable"]) == (0, 0)


def test_a_new_primary_proposes_the_requests_it_received_as_a_backup() -> None:
    stage = Stage(n=4, me=1)
    stage.step(ClientRequest(register(), TENANT))
    happened = [e for peer in (2, 3) for e in stage.receive(peer, stage.view_change(peer, view=1))]
    assert proposed(happened) == [register()]


def test_a_primary_serves_a_throttled_tenant_when_the_throttling_ends() -> None:
    primary = with_tenants(0)
    primary.step(Throttled(frozenset({symbolic_name(key_of(0))})))
    assert proposed(ask(primary, request_of(0, 1))) == []
    assert proposed(primary.step(Throttled(frozenset()))) == [request_of(0, 1)]


# --- from peers


@pytest.mark.parametrize("sender", [0, 2], ids=["from the primary", "from a backup"])
def test_a_backup_rejects_relayed_requests(sender: int) -> None:
    backup = with_tenants(1)
    assert rejections(backup.receive(sender, request_of(0, 1))) == [Rejection.NOT_WANTED]
    assert (backup.replica.sizes["pending"], backup.replica.sizes["proposable"]) == (0, 0)
    assert left(backup.wait(2 * TIMEOUT_NS)) == []


def test_the_primary_rejects_a_large_relayed_request_without_a_session() -> None:
    """Such relays used to cut a client's throughput to a twentieth, and add 300 MiB to each replica's memory."""
    primary = with_tenants(0)
    happened = [e for key in range(20) for e in primary.receive(3, request_of(STRANGER + key, 1, size=100_000))]
    assert rejections(happened) == [Rejection.NO_SESSION] * 20
    assert (proposed(happened), primary.replica.sizes["proposable"]) == ([], 0)


def test_a_faulty_backup_exhausts_only_its_own_relay_budget() -> None:
    primary = with_tenants(0)
    for number in range(200):
        primary.receive(3, request_of(STRANGER, number))
    assert primary.replica.sizes["proposable"] < 100
    assert rejections(primary.receive(3, request_of(0, 1))) == [Rejection.OVERLOADED]
    assert rejections(primary.receive(1, request_of(0, 1)) + ask(primary, request_of(1, 1))) == []


def test_relays_with_made_up_keys_are_not_charged_to_any_tenant() -> None:
    """Each key used to count as another light tenant, which throttled two real, alternating tenants down to 2%."""
    primary = Stage(n=4, me=0)
    primary.wait(SECOND)
    happened = [effect for key in range(100) for effect in primary.receive(3, register(client=key_of(key)))]
    assert proposed(happened)
    assert not [effect for effect in happened if isinstance(effect, Proposed)]


def test_the_primary_accepts_a_relay_even_if_the_tenant_quota_is_full() -> None:
    """A client without any rights could once depose a correct primary by filling its quota on the primary only."""
    primary = with_tenants(0, pending_bytes_per_tenant_max=200_000, pending_bytes_max=200_000)
    *filling, timed = [request_of(0, number, size=40_000) for number in (1, 2, 3)]
    happened = ask(primary, *filling, timed)
    assert rejections(happened) == [Rejection.OVERLOADED]
    happened = primary.receive(1, timed) + commit(primary, happened)
    assert (rejections(happened), proposed(happened)) == ([], [timed])


# --- checks that are left to execution


def upgrade(number: int, *, session: int = SESSION) -> Authenticated[Request]:
    proposal = symbolic_proposal(CommandKind.UPGRADE, b"1.1")
    return operation(number, proposal, kind=RequestKind.PROPOSAL, session=session)


def not_permitted(request: Request) -> Upgrade | None:
    return Upgrade.NOT_PERMITTED if request.kind is RequestKind.PROPOSAL else None


def test_a_backup_votes_for_a_proposed_upgrade_without_checking_permissions(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An administrator could once depose a correct primary, which had checked an older state than the backups."""
    backup = Stage(n=4, me=1)
    backup.order(1, register())
    monkeypatch.setattr(backup.executor, "upgrade_in", not_permitted)
    assert rejections(backup.step(ClientRequest(upgrade(1), TENANT))) == [Rejection.UPGRADE_REFUSED]
    proposal = backup.proposal(seq=2, batch=Batch(backup.now.wall_ns, (upgrade(1),)))
    assert sent(backup.receive(0, proposal), Prepare)


def test_a_backup_stops_timing_an_upgrade_whose_permission_was_briefly_revoked(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An administrator could drop and regain the permission repeatedly, so that the primary rejects every relay."""
    backup = Stage(n=4, me=1, checkpoint_interval=64)
    backup.order(1, register())
    backup.step(ClientRequest(upgrade(1), TENANT))
    for seq in range(2, 10, 2):
        backup.wait(MS)
        with monkeypatch.context() as patched:
            patched.setattr(backup.executor, "upgrade_in", not_permitted)
            backup.order(seq, operation(seq))  # the relay reaches the primary in this state
        backup.order(seq + 1, operation(seq + 1))
        backup.wait(TIMEOUT_NS // 4)
    assert left(backup.effects) == []


@pytest.mark.parametrize(
    "refused",
    [upgrade(1, session=99), request_of(STRANGER, 1, size=100_000), operation(1000)],
    ids=["an upgrade without a session", "large without a session", "outside the window"],
)
def test_a_backup_votes_for_requests_that_it_would_reject_from_a_client(refused: Authenticated[Request]) -> None:
    backup = Stage(n=4, me=1)
    backup.order(1, register())
    assert rejections(backup.step(ClientRequest(refused, TENANT)))
    assert sent(backup.receive(0, backup.proposal(seq=2, batch=Batch(backup.now.wall_ns, (refused,)))), Prepare)


def test_a_new_view_drops_a_pending_upgrade_until_it_is_resent() -> None:
    """If too few replicas support the version, no primary can commit the upgrade, and views would change endlessly."""
    backup, command = Stage(n=4, me=3), upgrade(1)
    backup.order(1, register())
    prepared = (backup.prepared(view=0, seq=1, digest=Batch(backup.now.wall_ns, (register(),)).digest),)
    for view in (1, 2):
        assert sent(backup.step(ClientRequest(command, TENANT)), Request) == [command.message]
        changes = [backup.view_change(replica, view=view, prepared=prepared) for replica in (0, 1, 2)]
        backup.receive(view, backup.new_view(view, changes))
        assert (backup.replica.view, backup.replica.sizes["pending"]) == (view, 0)


def test_a_planned_view_change_keeps_a_pending_upgrade() -> None:
    backup = Stage(n=4, me=3, thresholds=Thresholds(term_timeouts=0))
    backup.order(1, register())
    prepared = (backup.prepared(view=0, seq=1, digest=Batch(backup.now.wall_ns, (register(),)).digest),)
    backup.step(ClientRequest(upgrade(1), TENANT))
    changes = [backup.view_change(replica, view=1, prepared=prepared) for replica in (0, 1, 2)]
    backup.receive(1, backup.new_view(1, changes))
    assert (backup.replica.view, backup.replica.sizes["pending"]) == (1, 1)


def test_a_small_request_is_executed_even_after_the_batch_budget_is_exhausted() -> None:
    backup = with_tenants(1)
    expensive = [request_of(1, number, result=1_000_000) for number in range(1, 9)]
    answered = [(each.client, each.number) for each in outcomes(backup.order(2, *expensive, request_of(0, 1)))]
    assert (key_of(0), 1) in answered
    assert (key_of(1), 8) not in answered


# --- a real backup and a real primary


class Pair:
    """Primary 0 and backup 1, connected by a link with random delays. Replica 2 votes for every proposal."""

    def __init__(self, draw: random.Random, delay_max_ns: int) -> None:
        self.stages = [with_tenants(0), with_tenants(1)]
        self._draw, self._delay_max_ns = draw, delay_max_ns
        self._agenda: list[tuple[int, int, int, Any]] = []
        self._order = itertools.count()
        self._link_ns = [0, 0]  # each link delivers in order
        self.now_ns = 0
        self.taken: set[bytes] = set()
        self.refused: list[tuple[int, Authenticated[Request]]] = []  # new relays rejected because of overload
        self.surprised_ns: dict[bytes, list[int]] = {}  # when the primary executed a client's expensive requests

    def at(self, when_ns: int, replica: int, event: Any) -> None:
        heapq.heappush(self._agenda, (when_ns, next(self._order), replica, event))

    def run(self, until_ns: int) -> None:
        while self.now_ns < until_ns:
            due_ns, replica = min((stage.replica.next_deadline_ns or 0, stage.me) for stage in self.stages)
            event: Any = Tick()
            if self._agenda and self._agenda[0][0] <= due_ns:
                due_ns, _, replica, event = heapq.heappop(self._agenda)
            self.now_ns = max(self.now_ns, due_ns)
            stage = self.stages[replica]
            stage.now = Instant(self.now_ns, 10**18 + self.now_ns)
            happened = stage.step(event)
            if replica == 0:
                self._observe(event, happened)
            for effect in happened:
                if isinstance(effect, Broadcast) or (isinstance(effect, Send) and effect.to == 1 - replica):
                    self._send(replica, effect.message)

    def _observe(self, event: Any, happened: list[Any]) -> None:
        for request in [each for e in happened if isinstance(e, Executed) for each in e.batch.requests]:
            if int.from_bytes(request.message.operations[0][:4], "big") >= EXPENSIVE:
                self.surprised_ns.setdefault(request.message.client, []).append(self.now_ns)
        relay = event.message if isinstance(event, Received) else None
        if isinstance(relay, Authenticated) and isinstance(relay.message, Request):
            if not rejections(happened):
                self.taken.add(relay.digest)
            elif relay.digest not in self.taken and rejections(happened) != [Rejection.ALREADY_EXECUTED]:
                self.refused.append((self.now_ns, relay))

    def _send(self, sender: int, message: Any) -> None:
        when_ns = max(self._link_ns[sender], self.now_ns + self._draw.randint(MS, self._delay_max_ns))
        self._link_ns[sender] = when_ns
        self.at(when_ns, 1 - sender, Received(sender, message))
        if isinstance(message, Proposal):
            stage, seq, digest = self.stages[0], message.header.message.seq, message.batch.digest
            for vote in (stage.prepare(2, seq=seq, digest=digest), stage.commit(2, seq=seq, digest=digest)):
                for replica in (0, 1):
                    self.at(when_ns, replica, Received(2, vote))


@pytest.mark.parametrize("seed", range(6))
def test_hostile_tenants_cannot_make_a_correct_backup_depose_a_correct_primary(seed: int) -> None:
    """Ten hostile tenants and a correct one send their requests only to the backup.

    The primary may reject a relay only if its tenant has just turned out to be expensive.
    """
    draw = random.Random(seed)
    pair = Pair(draw, delay_max_ns=draw.choice([5 * MS, TIMEOUT_NS // 40]))
    kinds = [{"size": 58_000}, {"size": 58_000}, {"result": 100_000}, {"result": EXPENSIVE}, {"size": 200_000}, {}]
    for tenant in range(1, 11):
        early, late = (draw.choice(kinds) if seed else kinds[0] for _ in range(2))
        key, begins_ns = tenant, draw.randrange(SECOND)
        if draw.random() < 0.2:
            key, early, late = STRANGER + tenant, {}, {}
        for number in range(1, 25):
            request = request_of(key, number, **(early if number < 8 else late))
            pair.at(begins_ns + number * 20 * MS, 1, ClientRequest(request, symbolic_name(key_of(tenant))))
    for number in range(1, 9):
        pair.at(number * 500 * MS, 1, ClientRequest(request_of(0, number), symbolic_name(key_of(0))))
    pair.run(3 * TIMEOUT_NS)

    assert len(pair.taken) > 20
    assert left(pair.stages[1].effects) == []
    for when_ns, relay in pair.refused:
        assert any(0 <= when_ns - at_ns < TIMEOUT_NS // 4 for at_ns in pair.surprised_ns.get(relay.message.client, []))
    assert all(
        pair.stages[1].replica._executor.judge(request_of(0, number).message) is Disposition.EXECUTED
        for number in range(1, 9)
    )


def test_the_primary_accepts_large_relays_that_closely_follow_a_delayed_one() -> None:
    """The backup waits longer before relaying a larger request, so the next relays may follow right behind it."""
    pair = Pair(random.Random(0), delay_max_ns=MS)
    for tenant, size in enumerate([1_500_000, 66_000, 66_000, 66_000, 66_000]):
        pair.at(0, 1, ClientRequest(request_of(tenant, 1, size=size), symbolic_name(key_of(tenant))))
    pair.run(5 * TIMEOUT_NS)
    assert (len(pair.taken), len(pair.refused)) == (5, 0)


# --- latency


def test_batch_latency_is_measured_from_the_oldest_request_or_the_pre_prepare() -> None:
    stage = Stage(n=4, me=1)
    stage.order(1, register())
    began_ns = stage.now.monotonic_ns
    stage.step(ClientRequest(operation(2), TENANT))
    stage.wait(10 * MS)
    batch = Batch(stage.now.wall_ns, (operation(1),))
    stage.receive(0, stage.proposal(view=0, seq=2, batch=batch))
    stage.wait(10 * MS)
    happened = stage._vote(2, batch.digest, 0) + stage.order(3, operation(2))
    assert [each.seen_ns - began_ns for each in happened if isinstance(each, Executed)] == [10 * MS, 0]


@pytest.mark.parametrize(
    ("client", "size", "is_accepted"), [(CLIENT, 20_000, True), (bytes(32), 20_000, False), (CLIENT, 200_000, False)]
)
def test_the_primary_accepts_a_small_relay_whose_registration_is_in_flight(client, size, is_accepted):
    stage = Stage(n=4, me=0)
    registration = Request(CLIENT, 0, stage.now.wall_ns, 0, RequestKind.REGISTER, (symbolic_certificate(CLIENT),))
    stage.step(ClientRequest(stage.registry.mint(registration), symbolic_name(CLIENT)))
    stage.receive(1, stage.registry.mint(Request(client, 1, 1, 0, RequestKind.APPLICATION, (bytes(size),))))
    assert bool(stage.replica.sizes["relayed_bytes"]) == is_accepted
