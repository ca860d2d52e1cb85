"""A ticket selects the receipt for its own call, and only if that receipt reveals no other call."""

from dataclasses import replace

import pytest

from bft.common.codec import Limits
from bft.gateways.http.failures import HttpFailure
from bft.gateways.http.tickets import Tickets
from bft.protocol.parameters import Parameters
from tests.helpers.proofs.vectors import STORED, Consortium

LIMITS = Limits.of(Parameters(n=4))
TICKETS = Tickets(b"key")


@pytest.fixture(scope="module")
def world(tmp_path_factory) -> Consortium:
    return Consortium(tmp_path_factory.mktemp("members"))


def ticket(operation: bytes, *, seq: int = 100, value: bytes = STORED[1:], tickets: Tickets = TICKETS) -> str:
    return tickets.path(seq, operation, value).rpartition("=")[2]


def test_each_call_of_a_batch_has_its_own_ticket(world):
    receipts = [world.receipt(0, world.request(each)) for each in (b"a", b"b")]
    assert [TICKETS.choose(receipts, ticket(each), LIMITS) for each in (b"a", b"b")] == receipts


@pytest.mark.parametrize(
    "wrong", [ticket(b"b"), ticket(b"a", seq=99), ticket(b"a", value=b""), ticket(b"a", tickets=Tickets(b"")), ""]
)
def test_a_ticket_for_another_call_or_key_is_rejected(world, wrong):
    with pytest.raises(HttpFailure, match="no call matches this ticket"):
        TICKETS.choose([world.receipt(0, world.request(b"a"))], wrong, LIMITS)


@pytest.mark.parametrize("executed", [1, 2])
def test_a_receipt_that_would_reveal_another_operation_is_withheld(world, executed):
    shared = world.receipt(0, world.request(b"a", b"secret"), results=(STORED,) * executed)
    with pytest.raises(HttpFailure, match="together with other calls"):
        TICKETS.choose([replace(shared, position=at) for at in range(executed)], ticket(b"a"), LIMITS)
