"""A replica throttles only those tenants that fill the journal too fast."""

from typing import Any

import msgspec
import pytest

from bft.common.config.status import AccountName
from bft.consensus.events import ClientGone, ClientRequest, DiskMeasured, Received
from bft.consensus.scheduling.disk_guard import DiskUse
from bft.consensus.scheduling.journal_guard import (
    DEBT_BYTES_MAX,
    FREE_BYTES_PER_S,
    OF_ADMINISTRATORS,
    OF_RENEWALS,
    JournalGuard,
)
from bft.governance.policy import Policy
from bft.protocol.messages import Authenticated, Request, RequestKind
from bft.protocol.parameters import MS, SECOND
from bft.protocol.rejections import Rejection
from bft.sim.signatures.symbolic import symbolic_name
from bft_crypto.names import tenant_of
from tests.helpers.consensus.requests import operation, register
from tests.helpers.consensus.stage import Stage, sent
from tests.unit.consensus.refusals import refusals
from tests.unit.consensus.tenants import ask, commit, key_of, proposed, renewal_of, request_of, with_tenants

SMALL_JOURNAL: dict[str, Any] = {"journal_burst_bytes": 1 << 20, "journal_refill_ns": 300 * SECOND}


@pytest.fixture
def primary() -> Stage:
    """A primary on which tenant 1 is throttled."""
    stage = with_tenants(0, **SMALL_JOURNAL)
    for number in range(1, 8):
        commit(stage, ask(stage, request_of(1, number, result=1_000_000)))
    return stage


def test_large_results_throttle_only_the_tenant_that_requested_them(primary: Stage):
    assert refusals(ask(primary, request_of(1, 8))) == [Rejection.OVERLOADED]
    assert proposed(ask(primary, request_of(2, 1))) == [request_of(2, 1)]


@pytest.mark.parametrize("is_administrator", [True, False])
def test_only_the_administrator_of_a_throttled_tenant_can_still_open_a_session(primary: Stage, is_administrator: bool):
    event = ClientRequest(register(client=key_of(99)), symbolic_name(key_of(1)), is_administrator)
    assert bool(refusals(primary.replica.absorb(event, primary.now))) != is_administrator


def test_a_faulty_primary_cannot_throttle_a_tenant_by_repeatedly_postponing_its_request():
    backup = with_tenants(1, **SMALL_JOURNAL, batch_cost_max=2 << 20)
    ask(backup, victim := request_of(1, 1, size=800_000))
    for seq in range(2, 12):
        backup.order(seq, request_of(2, seq, result=1_500_000), request_of(3, seq, result=1_500_000), victim)
    assert backup.replica._pending.pool.get(victim.message.id) is not None
    assert symbolic_name(key_of(1)) not in backup.replica.journal_guard.throttled(backup.now.monotonic_ns)


@pytest.mark.parametrize("client", ["ada", "north/ada"])
def test_the_name_of_every_account_fits_into_a_status(client: str):
    for account in (tenant_of(client), tenant_of(client) + OF_ADMINISTRATORS):
        assert msgspec.convert(account, AccountName) == account


def test_a_throttled_tenant_can_still_renew_its_leases(primary: Stage):
    assert proposed(ask(primary, request_of(1, 8), renewal_of(1, 9))) == [renewal_of(1, 9)]


def test_a_flood_of_renewals_is_throttled_and_reported_under_the_name_of_its_tenant():
    guard = JournalGuard(burst_bytes=1, refill_ns=SECOND)
    guard.on_executed(5 << 20, lambda: [("ada" + OF_RENEWALS, 5 << 20)], 0)
    assert guard.reported(0) == ["ada"]


# --- deferred requests

PAID_OFF_NS = 4 * SECOND
LOW_DISK = DiskMeasured(DiskUse(5 << 20, 0, 0, 0))


def throttling(me: int, **overrides: Any) -> Stage:
    """Return a replica on which tenant 1 has sent requests 1 to 4, and is throttled for just under `PAID_OFF_NS`."""
    stage = with_tenants(me, journal_burst_bytes=1, journal_refill_ns=SECOND, **overrides)  # almost no reserve
    for number in range(1, 5):
        request = request_of(1, number, result=DEBT_BYTES_MAX // 4 + 60_000)
        if me:
            stage.order(1 + number, request)
        else:
            commit(stage, ask(stage, request))
    assert stage.replica.journal_guard.throttled(stage.now.monotonic_ns)
    return stage


def serve(primary: Stage, duration_ns: int) -> dict[int, int]:
    """Commit every proposal for a while, and return when each request number was proposed."""
    proposed_ns: dict[int, int] = {}
    for _ in range(duration_ns // (10 * MS)):
        happened = primary.wait(10 * MS)
        while requests := proposed(happened):
            proposed_ns |= {request.message.number: primary.now.monotonic_ns for request in requests}
            happened = commit(primary, happened)
    return proposed_ns


@pytest.mark.parametrize("shape", [{"size": 20_000}, {"result": 20_000}])
def test_a_throttled_writer_is_served_in_order_at_an_even_pace(shape: dict[str, int]):
    primary = throttling(0)
    ask(primary, *[request_of(1, number, **shape) for number in range(5, 15)])
    proposed_ns = serve(primary, 2 * PAID_OFF_NS)
    assert list(proposed_ns) == list(range(5, 15))
    for number in range(5, 14):
        pause_ns = proposed_ns[number + 1] - proposed_ns[number]
        assert pause_ns == pytest.approx(20_000 * SECOND / FREE_BYTES_PER_S, rel=0.15)


def test_neither_new_requests_nor_retransmissions_overtake_a_deferred_request():
    primary = throttling(0)
    ask(primary, request_of(1, 5), request_of(1, 6), request_of(1, 5))
    while primary.replica.journal_guard.throttled(primary.now.monotonic_ns):
        assert not proposed(primary.wait(MS))
    assert not proposed(ask(primary, request_of(1, 7), request_of(1, 6)))
    assert list(serve(primary, SECOND)) == [5, 6, 7]


def test_requests_that_were_queued_when_the_throttling_began_keep_their_place():
    primary = throttling(0, pipeline_depth=1)
    ask(primary, *[request_of(1, number, result=20_000) for number in range(5, 15)])
    while not proposed(happened := primary.wait(10 * MS)):
        pass
    primary.wait(60 * MS)
    assert primary.replica.sizes["pending"] > 1
    assert not proposed(commit(primary, happened))
    assert list(serve(primary, PAID_OFF_NS)) == list(range(6, 15))


def test_a_backup_starts_timing_a_deferred_request_only_when_throttling_ends():
    backup = throttling(1)
    ask(backup, request_of(1, 5))
    assert not sent(backup.wait(PAID_OFF_NS - SECOND), Request)
    assert not backup.replica.waits_ns(backup.now.monotonic_ns)
    assert sent(backup.wait(PAID_OFF_NS + 2 * SECOND), Request)  # an expensive request is relayed after a delay
    assert backup.replica.view == 0


def test_a_backup_forgets_a_deferred_request_that_the_primary_has_ordered():
    backup = throttling(1)
    ask(backup, request_of(1, 5))
    backup.order(6, request_of(1, 5))
    assert backup.replica.sizes["pending_bytes"] == 0


def test_deferred_requests_are_dropped_when_their_client_disconnects():
    primary = throttling(0)
    ask(primary, request_of(1, 5))
    primary.step(ClientGone(key_of(1), symbolic_name(key_of(1))))
    assert not serve(primary, PAID_OFF_NS)


def test_low_disk_space_admits_only_deferred_requests_that_had_a_dry_run():
    backup = throttling(1)
    ask(backup, request_of(1, 5))
    backup.step(LOW_DISK)
    ask(backup, request_of(1, 6))
    relayed = sent(backup.wait(2 * PAID_OFF_NS + SECOND), Request)
    assert {request.number for request in relayed} == {6}


def test_batches_from_other_tenants_trigger_no_disk_check_of_deferred_requests(monkeypatch):
    backup = throttling(1)
    backup.step(LOW_DISK)
    ask(backup, request_of(1, 5))
    assert backup.replica.sizes["pending_bytes"]
    checked: list[object] = []
    monkeypatch.setattr(backup.replica.disk, "admits", checked.append)
    backup.order(6, request_of(2, 1))
    assert not checked


def test_a_throttled_tenant_cannot_delay_other_tenants_by_copying_their_requests():
    primary = throttling(0)
    primary.step(ClientRequest(request_of(2, 1), symbolic_name(key_of(1))))
    assert proposed(ask(primary, request_of(2, 1))) == [request_of(2, 1)]


def test_deferred_requests_are_evicted_to_make_room_for_an_administrator():
    limit = 64 << 10
    primary = throttling(0, pending_bytes_max=limit, pending_bytes_per_tenant_max=limit)
    ask(primary, *[request_of(1, number) for number in range(5, 25)])
    assert primary.replica.sizes["pending_bytes"] == limit
    command = ClientRequest(register(client=key_of(99)), symbolic_name(key_of(1)), is_administrator=True)
    assert proposed(primary.step(command))
    assert primary.replica.sizes["pending_bytes"] == limit


# --- clients without any rights

LARGE = request_of(1, 2, size=200_000)


def send(stage: Stage, request: Authenticated[Request], name: str = "north/mallory", *, admin: bool = False):
    return stage.step(ClientRequest(request, "north/", admin, name))


def rationing(me: int) -> Stage:
    """Return a replica on which Mallory, who has no rights, has reached her rate limit with a large pending request."""
    stage = with_tenants(me, **SMALL_JOURNAL)
    stage.executor.state.in_force.set_policy(Policy([("access-control",), ("grant", "north/ada", "root")]))
    assert not refusals(send(stage, request_of(1, 1, size=200_000)))
    return stage


@pytest.mark.parametrize("me", [0, 1])
def test_throttling_a_client_without_rights_spares_other_clients_of_the_same_member(me: int):
    stage = rationing(me)
    assert refusals(send(stage, LARGE)) == [Rejection.OVERLOADED]
    for number in range(1, 6):
        assert not refusals(send(stage, request_of(2, number, size=200_000), "north/ada"))


def test_even_a_short_revocation_list_is_charged_as_a_large_request():
    stage = rationing(1)
    requests = [operation(number, b"old list", kind=RequestKind.REVOKE) for number in range(1, 4)]
    refused = [bool(refusals(send(stage, request, "north/eve"))) for request in requests]
    assert refused == [False, True, True]


def test_reusing_the_id_of_a_deferred_request_does_not_bypass_the_rate_limit():
    stage = throttling(1)
    ask(stage, request_of(1, 6))
    stage.executor.state.in_force.set_policy(Policy([("access-control",)]))
    assert not refusals(send(stage, request_of(1, 5, size=200_000)))
    assert refusals(send(stage, request_of(1, 6, size=200_000))) == [Rejection.OVERLOADED]


def test_a_retransmission_does_not_count_against_the_rate_limit():
    assert not refusals(send(rationing(1), request_of(1, 1, size=200_000)))


@pytest.mark.parametrize("admin", [False, True])
def test_registrations_are_rate_limited_except_for_administrators(admin: bool):
    stage = rationing(1)
    refused = [refusals(send(stage, register(number), admin=admin)) for number in range(1, 300)]
    assert any(refused) != admin


def test_the_primary_orders_a_rate_limited_request_if_a_backup_relays_it():
    primary = rationing(0)
    assert refusals(send(primary, LARGE))
    primary.step(Received(1, LARGE))
    commit(primary, list(primary.effects))
    assert LARGE in proposed(primary.effects)


def test_a_backup_executes_a_rate_limited_request_once_it_is_ordered():
    backup = rationing(1)
    assert refusals(send(backup, LARGE))
    backup.order(2, LARGE)
    assert backup.executor.last_executed == 2
