"""Beyond ``batch_cost_max``, a batch allows each tenant the cost of one small request and skips the rest."""

from contextlib import suppress

import pytest

from bft.consensus.ports import BatchOutcomes
from bft.execution.executor import BatchExecutor
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.contract.results import Ok, decode_result
from bft.protocol.cost import declared
from bft.protocol.messages import Authenticated, Batch, Request
from bft.protocol.parameters import Parameters
from bft.protocol.rules.prices import SMALL
from bft.service import ApplicationError, Context, StateMachine
from bft.sim.signatures.symbolic import SymbolicMemberKeys, symbolic_name
from tests.helpers.consensus.requests import SESSION, operation, register

HOG, ADA, BOB = CLIENTS = [bytes([value]) * 32 for value in (1, 2, 3)]
NOT_SMALL = [b"work", b"work and catch", b"long result"]


class Worker(StateMachine):
    """Stores each operation as a key and does what the operation says; the usual result is the offset."""

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        ctx.store.put(operation, b"")
        if operation == b"work":
            ctx.store.charge(4 * SMALL)
        elif operation == b"work and catch":
            with suppress(ApplicationError):
                ctx.store.charge(4 * SMALL)
        elif operation == b"long result":
            return bytes(SMALL + 1)
        return b"%d" % ctx.offset


class Replica:
    """Every client has a session, and a single `work` request exhausts the budget of a batch."""

    def __init__(self) -> None:
        parameters = Parameters(n=4, batch_cost_max=2 * SMALL)
        self.executor = BatchExecutor(parameters, SymbolicMemberKeys(), ReplicatedState(Worker()))
        self.execute(*[register(client=client) for client in CLIENTS])

    def execute(self, *requests: Authenticated[Request]) -> BatchOutcomes:
        return self.executor.execute(Batch(1, requests))


def call(client: bytes, number: int, *operations: bytes) -> Authenticated[Request]:
    return operation(number, *operations, client=client, session=SESSION + CLIENTS.index(client))


EXPENSIVE = call(HOG, 1, b"work")


def test_expensive_requests_do_not_block_a_small_request_from_another_tenant() -> None:
    small = call(ADA, 1, b"a")
    executed = Replica().execute(EXPENSIVE, call(HOG, 2, b"work"), call(HOG, 3, b"a"), small)
    assert executed.requests == (EXPENSIVE, small)
    assert [outcome.request_digest for outcome in executed.outcomes] == [EXPENSIVE.digest, small.digest]


def test_a_full_batch_allows_each_tenant_the_cost_of_one_small_request() -> None:
    requests = [call(ADA, number, b"a") for number in range(1, 30)]
    executed = Replica().execute(EXPENSIVE, *requests)
    assert executed.requests == (EXPENSIVE, *requests[: SMALL // declared(requests[0])])


def test_all_requests_without_a_session_count_as_one_tenant() -> None:
    made_up = [operation(1, client=bytes([value]) * 32) for value in range(10, 40)]
    small = call(ADA, 1, b"a")
    executed = Replica().execute(EXPENSIVE, *made_up, small)
    assert executed.requests == (EXPENSIVE, *made_up[: SMALL // declared(made_up[0])], small)


@pytest.mark.parametrize("expensive", NOT_SMALL)
def test_an_unexpectedly_expensive_request_is_skipped_without_a_trace(expensive: bytes) -> None:
    """The writes are rolled back, no offset is consumed, and the request number is still unused."""
    tried, spared = Replica(), Replica()  # the second leaves a request out without trying it
    executed = tried.execute(EXPENSIVE, call(ADA, 1, expensive, b"a"), call(BOB, 1, b"b"))
    spared.execute(EXPENSIVE, call(ADA, 1, bytes(100_000)), call(BOB, 1, b"b"))
    assert executed.requests == (EXPENSIVE, call(BOB, 1, b"b"))
    assert decode_result(executed.outcomes[1].results[0]) == Ok(b"2")
    tried.executor.journal = spared.executor.journal  # the journals differ because they contain the requests
    assert tried.executor.root() == spared.executor.root()


@pytest.mark.parametrize("expensive", NOT_SMALL)
def test_a_skipped_request_is_executed_at_the_head_of_the_next_batch(expensive: bytes) -> None:
    replica = Replica()
    replica.execute(EXPENSIVE, call(ADA, 1, expensive))
    (outcome,) = replica.execute(call(ADA, 1, expensive)).outcomes
    assert isinstance(decode_result(outcome.results[0]), Ok)


def test_a_skipped_request_is_still_charged_to_its_tenant() -> None:
    executed = Replica().execute(EXPENSIVE, call(ADA, 1, b"work"))
    assert dict(executed.surpluses)[symbolic_name(ADA)] >= SMALL


def test_operations_before_an_unexpectedly_expensive_operation_keep_their_results() -> None:
    executed = Replica().execute(EXPENSIVE, call(ADA, 1, b"a", b"work", b"b"))
    assert [decode_result(result) for result in executed.outcomes[1].results] == [Ok(b"2")]


@pytest.mark.parametrize("first", [b"work", bytes(100_000)], ids=["proves not small", "declares not small"])
def test_a_request_cannot_overtake_a_skipped_request_of_the_same_tenant(first: bytes) -> None:
    assert Replica().execute(EXPENSIVE, call(ADA, 1, first), call(ADA, 2, b"a")).requests == (EXPENSIVE,)


def test_a_replayed_request_is_not_charged_again() -> None:
    """Otherwise a faulty primary could order an old request again to make a correct tenant seem expensive."""
    replica, request = Replica(), call(ADA, 1, b"long result")
    first, again = replica.execute(request), replica.execute(request)
    assert dict(first.surpluses)[symbolic_name(ADA)] >= SMALL
    assert again.outcomes[0].results == first.outcomes[0].results
    assert not again.surpluses


def after_long_results(*, asks_for_roots: bool) -> Replica:
    """Twelve results of half a megabyte, which their clients do not acknowledge."""
    replica = Replica()
    for number in range(1, 5):
        for client in CLIENTS:
            replica.execute(call(client, number, b"long result"))
            if asks_for_roots:
                replica.executor.root()
    return replica


def test_a_checkpoint_writes_only_the_cached_results_that_are_recent(monkeypatch) -> None:
    executor, written = after_long_results(asks_for_roots=False).executor, []
    monkeypatch.setattr(executor.state._store.blocks, "write", lambda _, block: written.append(len(block)))
    executor.checkpoint()
    assert 0 < sum(written) // SMALL <= 4


def test_computing_the_root_between_batches_does_not_change_the_checkpoint() -> None:
    first, second = (after_long_results(asks_for_roots=asks).executor.checkpoint() for asks in (False, True))
    assert first == second
