"""What a replica proposes and times when there is more work than it can execute."""

from bft.consensus.scheduling.request_pool import ENTRY_BYTES, EXPEDITED_MAX
from bft.protocol.cost import declared
from bft.protocol.messages import NO_OP, URGENT_NO_OP, Proposal, Request
from bft.protocol.parameters import MS, SECOND
from bft.protocol.rules.prices import SMALL
from tests.helpers.consensus.stage import Stage, left, sent
from tests.unit.consensus.tenants import ask, commit, no_op_of, proposed, renewal_of, request_of, with_tenants


def relayed(backup: Stage) -> set[Request]:
    return set(sent(backup.effects, Request))


def slow_replica(me: int) -> Stage:
    """Return a replica that has needed about 50 ms for the cost of each short request."""
    stage = with_tenants(me, tenants=20)
    for _ in range(3):
        stage.replica._pending.speed.on_executed(10 * declared(request_of(0, 1)))
        stage.replica.note_execution(510 * MS)
    return stage


# --- the primary


def test_a_primary_does_not_propose_requests_that_execution_would_leave_out():
    primary = with_tenants(0, batch_cost_max=3 << 20)
    commit(primary, ask(primary, request_of(0, 1, result=400_000)))
    requests = [request_of(0, number, result=400_000) for number in range(2, 10)]
    happened = ask(primary, *requests)
    ordered = []
    while proposed(happened):
        ordered += proposed(happened)
        happened = commit(primary, happened)
    assert ordered == requests


def test_a_light_tenant_still_gets_into_a_batch_that_an_expensive_one_has_filled():
    primary = with_tenants(0, tenants=2, batch_cost_max=1 << 20)
    commit(primary, ask(primary, request_of(0, 1, result=400_000)))
    (proposal,) = sent(ask(primary, request_of(0, 2), request_of(0, 3), request_of(1, 1)), Proposal)
    assert proposal.batch.requests == (request_of(0, 2), request_of(1, 1))


def test_a_primary_that_executes_slowly_proposes_small_batches():
    proposals = sent(ask(slow_replica(0), *[request_of(0, number) for number in range(1, 50)]), Proposal)
    assert {len(proposal.batch.requests) for proposal in proposals} == {3}


def test_renewals_overtake_the_requests_of_their_tenant_in_order():
    requests = [request_of(0, 1), renewal_of(0, 2), renewal_of(0, 3)]
    assert [each.message.number for each in proposed(ask(with_tenants(0), *requests))] == [2, 3, 1]


def test_only_the_urgent_no_op_overtakes():
    requests = [request_of(0, 1), no_op_of(0, 2, NO_OP[1]), no_op_of(0, 3, URGENT_NO_OP[1])]
    assert [each.message.number for each in proposed(ask(with_tenants(0), *requests))] == [3, 1, 2]


def test_a_renewal_is_admitted_although_its_tenant_has_filled_the_pool():
    primary = with_tenants(0, pending_bytes_per_tenant_max=4 << 20)
    large = [request_of(0, number, size=100_000) for number in range(1, 45)]
    short = [request_of(0, number) for number in range(45, 45 + 220_000 // ENTRY_BYTES)]
    assert proposed(ask(primary, *large, *short, renewal_of(0, 120)))[0] == renewal_of(0, 120)


def test_only_a_few_tenants_can_take_their_turn_early_with_renewals():
    renewals = [renewal_of(tenant, 1) for tenant in range(1, 12)]
    assert proposed(ask(with_tenants(0), request_of(0, 1), *renewals)).index(request_of(0, 1)) == 4


def test_a_stream_of_renewals_cannot_overtake_a_request_for_ever():
    primary = with_tenants(0)
    ask(primary, *[request_of(1, number) for number in range(1, 100)])  # further requests wait for this batch
    ask(primary, request_of(0, 1))
    pool = primary.replica._pending.pool
    served = []
    for number in range(2, 3 + EXPEDITED_MAX):
        ask(primary, renewal_of(0, number))
        head = pool.head(next(iter(pool.queues)))
        pool.remove(head.id)
        served.append(head.request)
    assert served.index(request_of(0, 1)) == EXPEDITED_MAX


# --- a backup


def test_renewals_do_not_postpone_the_timer_of_an_earlier_request():
    happened = ask(with_tenants(1), request_of(0, 1), renewal_of(0, 2))
    assert sent(happened, Request) == [request_of(0, 1).message]


def test_a_single_stall_does_not_make_a_backup_time_fewer_requests():
    backup = with_tenants(1)
    backup.replica.note_execution(5 * SECOND)
    ask(backup, *[request_of(0, number) for number in range(1, 7)])
    backup.wait(SECOND // 2)
    assert len(relayed(backup)) == 6


def test_a_backup_times_as_much_of_a_tenant_as_the_bound_on_delay_covers():
    backup = with_tenants(1)
    ask(backup, *[request_of(0, number) for number in range(1, 60)])
    backup.wait(1900 * MS)
    assert len(relayed(backup)) == SMALL // declared(request_of(0, 1)) + 1


def test_a_backup_that_executes_slowly_times_few_requests_but_still_times_out():
    backup = slow_replica(1)
    ask(backup, *[request_of(tenant, 1) for tenant in range(20)])
    assert left(backup.wait(2 * SECOND)) == [1]
    assert len(relayed(backup)) == 12


def test_the_requests_of_a_crowd_of_tenants_are_timed_later_but_all_of_them():
    backup = with_tenants(1, tenants=36)
    ask(backup, *[request_of(tenant, 1) for tenant in range(36)])
    backup.wait(SECOND - 1)
    assert len(relayed(backup)) == 1
    backup.wait(1)
    assert len(relayed(backup)) == 36
