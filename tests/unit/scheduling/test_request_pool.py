"""Which requests a replica keeps and proposes when there are more than the pool's capacity."""

from types import SimpleNamespace

import pytest

from bft.governance.pending_commands import encode_decision
from bft.protocol.messages import Request, RequestKind
from bft.protocol.parameters import MS, SECOND, Parameters
from bft.scheduling.fair_share import ANONYMOUS
from bft.scheduling.request_pool import PoolVerdict, RequestPool
from bft.sim.symbolic import ClientSigner, Registry

ALICE, BOB, CAROL = (bytes([value]) * 32 for value in (1, 2, 3))
TAKEN = (PoolVerdict.ACCEPTED, PoolVerdict.REPEATED)
REGISTRY = Registry(4)


def request(client, number):
    return large_request(client, number, 1)


def large_request(client, number, size):
    return ClientSigner(REGISTRY, client).sign(Request(client, 1, number, 0, RequestKind.APPLICATION, (bytes(size),)))


def pending(names=None, **limits):
    return RequestPool(
        Parameters(n=4, **limits), SimpleNamespace(now_ns=0), lambda client: (names or {}).get(client, client)
    )


def offer(table, client, numbers, origin=None):
    """Whether each was taken."""
    return [table.add(request(client, number), origin=origin or client) in TAKEN for number in numbers]


def is_overloaded(table, client, number):
    return table.add(request(client, number), origin=client) is PoolVerdict.OVERLOADED


def numbers(requests, client):
    return [r.message.number for r in requests if r.message.client == client]


def test_requests_of_different_clients_are_proposed_in_turn():
    table = pending(batch_requests_max=4)
    offer(table, ALICE, range(1, 100))
    offer(table, BOB, (1, 2))
    batch = table.take()
    assert numbers(batch, ALICE) == [1, 2]
    assert numbers(batch, BOB) == [1, 2]


def test_the_next_batch_goes_on_with_the_client_whose_turn_it_is():
    table = pending(batch_requests_max=1)
    for client in (ALICE, BOB, CAROL):
        offer(table, client, (1, 2))
    taken = [table.take()[0].message.client for _ in range(6)]
    assert taken == [ALICE, BOB, CAROL] * 2


def test_a_full_table_drops_the_newest_request_of_the_client_with_most_for_that_of_another():
    table = pending(pending_requests_max=4)
    offer(table, ALICE, (1, 2, 3, 4))
    assert offer(table, BOB, (1,)) == [True]
    assert len(table) == 4
    assert (ALICE, 1, 4) not in table
    assert (ALICE, 1, 3) in table


def test_a_client_with_as_many_requests_as_any_other_gets_no_more_capacity_in_a_full_table():
    table = pending(pending_requests_max=4)
    offer(table, ALICE, (1, 2))
    offer(table, BOB, (1, 2))
    assert is_overloaded(table, ALICE, 3)
    assert numbers(table.requests(), BOB) == [1, 2]


def test_a_proposed_request_is_never_dropped():
    table = pending(pending_requests_max=4, batch_requests_max=8)
    offer(table, ALICE, (1, 2, 3, 4))
    table.take()
    assert is_overloaded(table, BOB, 1)
    assert len(table) == 4


def test_a_request_that_a_backup_relayed_is_proposed_in_that_backups_turn():
    """Otherwise a client that tells the backups first and the primary last could depose a correct primary."""
    table = pending(batch_requests_max=2)
    offer(table, ALICE, range(1, 50))
    assert offer(table, ALICE, (49,), origin=3) == [True]
    assert numbers(table.take(), ALICE) == [1, 49]
    assert numbers(table.take(), ALICE) == [2, 3]


def test_a_request_that_several_backups_relayed_is_proposed_once():
    table = pending(batch_requests_max=8)
    offer(table, ALICE, (1, 2))
    for backup in (1, 2, 3):
        offer(table, ALICE, (1, 2), origin=backup)
    assert sorted(numbers(table.take(), ALICE)) == [1, 2]
    assert not table.has_unproposed


def test_in_a_new_view_all_pending_requests_are_proposed_again():
    table = pending(batch_requests_max=8)
    offer(table, ALICE, (1, 2))
    offer(table, BOB, (1,))
    table.take()
    table.enter_view()
    assert len(table.take()) == 3


def test_a_request_that_a_batch_had_no_capacity_for_leads_the_next():
    table = pending(batch_requests_max=2)
    offer(table, ALICE, (1, 2))
    first = table.take()
    offer(table, BOB, (1,))
    table.put_back(first)
    assert numbers(table.take(), ALICE)[0] == 1


def test_executed_requests_leave_nothing_behind():
    table = pending()
    offer(table, ALICE, range(1, 20))
    offer(table, ALICE, range(1, 20), origin=2)
    for number in range(1, 20):
        table.remove((ALICE, 1, number))
    assert len(table) == 0
    assert not table.has_unproposed
    assert table._turns.length(ALICE) == table._turns.length(2) == 0


def test_a_client_with_ever_new_requests_gets_the_capacity_of_executed_ones_back():
    table = pending(pending_bytes_per_origin_max=2 * len(large_request(ALICE, 1, 1000).payload))
    for number in range(1, 20):
        assert table.add(large_request(ALICE, number, 1000), origin=ALICE) in TAKEN
        table.remove((ALICE, 1, number - 1))


def test_requests_known_only_from_proposals_of_earlier_views_stay_within_the_limit():
    """Otherwise a faulty primary could fill the table anew in each of its views."""
    table = pending(pending_requests_max=8)
    offer(table, ALICE, (1, 2))
    for view in range(10):
        table.add_proposed([request(BOB, 10 * view + number) for number in range(1, 11)])
        assert len(table) <= 8 + 10
        table.enter_view()
        assert len(table) == 8
    assert numbers(table.requests(), ALICE) == [1, 2]


def test_requests_that_a_batch_had_no_capacity_for_are_dropped_if_they_came_with_it_and_the_table_is_full():
    table = pending(pending_requests_max=2)
    proposed = [request(BOB, number) for number in range(1, 5)]
    table.add_proposed(proposed)
    table.put_back(proposed)
    assert len(table) == 2


def test_a_request_that_is_put_back_waits_for_one_turn_only():
    """Catch-up can bring a batch with a request that still waited here in several turns."""
    table = pending(batch_requests_max=1)
    offer(table, ALICE, (1, 2))
    offer(table, ALICE, (1,), origin=2)
    table.put_back([request(ALICE, 1)])
    assert numbers(table.take(), ALICE) == [1]
    table.remove((ALICE, 1, 1))
    assert numbers(table.take(), ALICE) == [2]


def test_when_bytes_are_short_a_request_of_the_client_with_most_bytes_is_evicted():
    """Otherwise a few clients with large requests could push out those with many small ones."""
    size = len(request(ALICE, 1).payload)
    table = pending(pending_bytes_max=60 * size)
    offer(table, ALICE, range(1, 21))
    table.add(large_request(BOB, 1, 19 * size), origin=BOB)
    table.add(large_request(BOB, 2, 19 * size), origin=BOB)
    assert offer(table, CAROL, range(1, 6)) == [True] * 5
    assert len(numbers(table.requests(), ALICE)) == 20
    assert numbers(table.requests(), BOB) == [1]


def test_a_backup_that_relays_most_cannot_push_out_a_client_by_relaying_its_request_too():
    table = pending(pending_requests_max=8)
    offer(table, CAROL, range(1, 8), origin=2)
    offer(table, ALICE, (1,))
    assert offer(table, ALICE, (1,), origin=2) == [True]
    assert offer(table, BOB, (1,)) == [True]
    assert (ALICE, 1, 1) in table
    assert (CAROL, 1, 7) not in table


def contended(*clients, names=None, **limits):
    """A table at a replica that served these clients lately, the first one far more than the others."""
    table = pending(names, **limits)
    for client in clients:
        table.shares.charge(client, MS, now_ns=0)
    table.shares.charge(clients[0], 100 * MS, now_ns=0)
    return table


def test_a_client_that_used_up_its_share_of_the_time_waits_and_holds_up_nobody():
    table = contended(ALICE, BOB)
    offer(table, ALICE, (1, 2))
    offer(table, ALICE, (3,), origin=2)  # relayed by a backup
    offer(table, BOB, (1,), origin=2)
    assert table.ready_count == 1
    assert [r.message.client for r in table.take()] == [BOB]
    assert table.take() == ()
    assert table.ready_ns is not None
    table._clock.now_ns = table.ready_ns
    assert numbers(table.take(), ALICE) == [1, 3, 2]


def test_all_keys_of_a_name_wait_when_the_name_used_up_its_share():
    """Otherwise an organisation with ten certificates would get ten shares of the time."""
    table = contended("north", BOB, names={ALICE: "north", CAROL: "north"})
    offer(table, ALICE, (1, 2))
    offer(table, CAROL, (1, 2))
    offer(table, CAROL, (3,), origin=2)
    offer(table, BOB, (1,))
    assert table.ready_count == 1
    assert [r.message.client for r in table.take()] == [BOB]


def test_all_keys_of_a_name_together_have_one_expensive_request_in_flight_beside_others():
    table = contended(BOB, "north", names={ALICE: "north", CAROL: "north"})
    table._clock.now_ns = SECOND
    for client in (ALICE, CAROL):
        table.add(large_request(client, 1, 300_000), origin=client)
    assert [r.message.client for r in table.take()] == [ALICE]
    table.remove((ALICE, 1, 1))
    assert [r.message.client for r in table.take()] == [CAROL]


def test_beside_others_a_client_has_one_expensive_request_in_flight_at_a_time():
    table = contended(BOB, ALICE)
    table._clock.now_ns = SECOND
    for number in (1, 2):
        table.add(large_request(ALICE, number, 300_000), origin=ALICE)
    offer(table, BOB, (1, 2))
    assert [(r.message.client, r.message.number) for r in table.take()] == [(ALICE, 1), (BOB, 1), (BOB, 2)]
    assert table.ready_count == 0
    table.remove((ALICE, 1, 1))
    assert numbers(table.take(), ALICE) == [2]


def test_after_an_expensive_request_its_client_waits_for_twice_as_long_as_the_others_did():
    """Its execution counts, and so does the time before: a value of 900 kB keeps network, disks and peers busy.

    The time of the execution was left out, so that a client with expensive transactions was hardly ever throttled.
    """
    table = contended(ALICE, BOB)
    table._clock.now_ns = 200 * MS
    for number in (1, 2):
        table.add(large_request(ALICE, number, 300_000), origin=ALICE)
    table.take()
    table.add_proposed([request(BOB, 1)])
    table.remove((ALICE, 1, 1))
    table._clock.now_ns += 60 * MS
    table.shares.charge(ALICE, 20 * MS, now_ns=table._clock.now_ns)
    assert table.take() == ()
    assert table.ready_ns == 380 * MS
    table._clock.now_ns = 380 * MS
    assert numbers(table.take(), ALICE) == [2]


def test_a_backup_knows_that_the_primary_throttles_a_client_after_an_expensive_request():
    """Otherwise it would take the primary for a slow one, and eight such proposals would end the view."""
    table = contended(ALICE, BOB)
    table._clock.now_ns = 200 * MS
    table.add_proposed([large_request(ALICE, 1, 300_000), request(BOB, 1)])
    table.remove((ALICE, 1, 1))
    table.shares.charge(ALICE, 20 * MS, now_ns=table._clock.now_ns + 60 * MS)
    assert table.shares.throttled_until_ns(ALICE) == 380 * MS


def test_a_backup_knows_that_a_client_may_be_throttled_at_the_primary_though_nobody_else_asks_here():
    table = contended(ALICE, BOB)
    offer(table, ALICE, (1,))
    table._clock.now_ns = 600 * MS
    assert table.oldest_may_wait
    table._clock.now_ns = 800 * MS
    assert not table.oldest_may_wait


def test_a_client_alone_has_as_much_in_flight_as_it_likes():
    table = pending()
    table.shares.charge(ALICE, 100 * MS, now_ns=0)
    for number in (1, 2, 3):
        table.add(large_request(ALICE, number, 300_000), origin=ALICE)
    assert numbers(table.take(), ALICE) == [1, 2, 3]


def test_a_client_whose_last_request_was_expensive_is_expected_to_have_more_such():
    table = contended(BOB, ALICE)
    table._clock.now_ns = SECOND
    table.note_cost(ALICE, 900_000)
    offer(table, ALICE, (1, 2))
    offer(table, BOB, (1, 2))
    assert numbers(table.take(), ALICE) == [1]


def test_expensive_requests_among_cheap_ones_are_expected_until_there_were_several_cheap_ones():
    table = contended(BOB, ALICE)
    table._clock.now_ns = SECOND
    table.note_cost(ALICE, 900_000)
    table.note_cost(ALICE, 10)
    offer(table, ALICE, (1, 2))
    assert numbers(table.take(), ALICE) == [1]
    table.remove((ALICE, 1, 1))
    for _ in range(3):
        table.note_cost(ALICE, 10)
    offer(table, ALICE, (3,))
    assert numbers(table.take(), ALICE) == [2, 3]


def test_beside_others_a_client_cannot_queue_more_expensive_requests_than_the_timeout_allows():
    """Each request throttles the client, so 200 small requests outlasted the timeout, and the view changed."""
    table = contended(BOB, ALICE)
    table.note_cost(ALICE, 8_000_000)
    assert sum(offer(table, ALICE, range(1, 100))) < 40
    assert all(offer(table, BOB, range(1, 100)))


def test_clients_that_left_after_an_expensive_request_are_forgotten_in_the_end():
    table = pending()
    for number in range(10_000):
        table.note_cost(b"%d" % number, 900_000)
    assert len(table._costs) < 1000


def test_requests_under_invented_keys_neither_shut_out_a_new_client_nor_let_it_wait():
    """They count as one client, of which a flood has more than any client may have."""
    table = RequestPool(Parameters(n=4), SimpleNamespace(now_ns=0), lambda _: ANONYMOUS)
    table.shares.charge("named", MS, now_ns=0)
    for number in range(64):
        flood = Request(ALICE, 1, number, 0, RequestKind.APPLICATION, (b"",) * 1024)
        assert table.add(ClientSigner(REGISTRY, ALICE).sign(flood), origin=3) in TAKEN
    table.take()
    assert offer(table, BOB, (1,)) == [True]
    assert numbers(table.take(), BOB) == [1]


def test_a_request_is_news_once_on_each_connection():
    table = pending()
    news = [table.add(request(ALICE, 1), origin=origin) is PoolVerdict.ACCEPTED for origin in (ALICE, 2, 2, 3, ALICE)]
    assert news == [True, True, False, True, False]


@pytest.mark.parametrize(
    ("kind", "operation"),
    [
        (RequestKind.UPGRADE, b"2.3"),
        (RequestKind.PROPOSAL, encode_decision("propose", int(RequestKind.UPGRADE), b"2.3", SECOND)),
        (RequestKind.PROPOSAL, encode_decision("approve", bytes(32))),
    ],
    ids=["ordered", "proposed", "approved"],
)
def test_a_new_view_drops_an_upgrade_command(kind, operation):
    """If too few replicas know the version, no primary can have it agreed on, and view would follow view."""
    table, client = pending(), b"a"
    command = Request(client, 1, 1, 0, kind, (operation,))
    table.add(ClientSigner(REGISTRY, client).sign(command), origin=client)
    table.enter_view()
    assert not table.has_unproposed


def test_a_proposal_that_outlasted_views_is_taken_in_again():
    """A faulty replica may end view after view, and several who decide together must not wait for that."""
    table, client = pending(), b"a"
    command = ClientSigner(REGISTRY, client).sign(Request(client, 1, 1, 0, RequestKind.PROPOSAL, (b"",)))
    for _ in range(5):
        assert table.add(command, origin=client) in TAKEN
        table.enter_view()


def test_a_tenant_waits_since_its_oldest_pending_request_arrived_in_whatever_view():
    clock = SimpleNamespace(now_ns=0)
    table = RequestPool(Parameters(n=4), clock, {ALICE: "alice", BOB: "bob"}.__getitem__)
    for client, number in ((ALICE, 1), (BOB, 1), (ALICE, 2)):
        offer(table, client, [number])
        clock.now_ns += SECOND
    table.enter_view()
    assert table.waits_ns(10 * SECOND) == {"alice": 10 * SECOND, "bob": 9 * SECOND}
    table.remove(request(ALICE, 1).message.id, request(BOB, 1).message.id)
    assert table.waits_ns(10 * SECOND) == {"alice": 8 * SECOND}
