"""The ledger's tests need no cluster: run `pytest` in this directory."""

import pytest
from ledger import Ledger

from bft.service import ApplicationError
from bft.testing import ServiceHarness, check_determinism

ALICE, BOB, ISSUER, AUDITOR = "north/alice", "south/bob", "east/mint", "west/audit"


@pytest.fixture
def ledger() -> ServiceHarness:
    """North has 100, and south has nothing."""
    harness = ServiceHarness(Ledger())
    for client, role in {ALICE: "payer", BOB: "payer", ISSUER: "issuer", AUDITOR: "auditor"}.items():
        harness.grant(client, role)
    harness.call(b"open", client=ALICE)
    harness.call(b"open", client=BOB)
    harness.call(b"issue north 100", client=ISSUER)
    return harness


def balances(ledger: ServiceHarness) -> list[int]:
    return [int(ledger.query(b"balance " + member, client=AUDITOR)) for member in (b"north", b"south")]


def entries(ledger: ServiceHarness, topic_prefix: bytes, client: str) -> list[bytes]:
    return [event.data for event in ledger.subscribe(topic_prefix, client=client)]


def test_a_payment_moves_money_and_tells_both_members(ledger: ServiceHarness) -> None:
    assert ledger.call(b"pay south 30 invoice-17", client=ALICE) == b"north paid south 30 for invoice-17"
    assert balances(ledger) == [70, 30]
    assert entries(ledger, b"north/", ALICE) == [b"+100 issued", b"-30 to south for invoice-17"]
    assert entries(ledger, b"south/", BOB) == [b"+30 from north for invoice-17"]


def test_a_reference_is_paid_once(ledger: ServiceHarness) -> None:
    ledger.call(b"pay south 30 invoice-17", client=ALICE)
    with pytest.raises(ApplicationError, match="paid_already"):
        ledger.call(b"pay south 30 invoice-17", client=ALICE)


@pytest.mark.parametrize(
    ("client", "operation", "code"),
    [
        (ALICE, b"pay south 101 x", "no_cover"),
        (ALICE, b"pay nobody 1 x", "no_account"),
        (BOB, b"pay north -5 x", "bad_amount"),
        (ALICE, b"issue north 1", "permission_denied"),
        (AUDITOR, b"pay south 1 x", "permission_denied"),
        (BOB, b"balance north", "permission_denied"),
        (ALICE, b"open", "exists"),
        (ALICE, b"pay north/paid 1 x", "bad_operation"),
    ],
)
def test_a_refused_operation_leaves_no_trace(ledger: ServiceHarness, client: str, operation: bytes, code: str) -> None:
    with pytest.raises(ApplicationError, match=code):
        ledger.call(operation, client=client)
    assert balances(ledger) == [100, 0]
    assert entries(ledger, b"", AUDITOR) == [b"+100 issued"]


@pytest.mark.parametrize("topic_prefix", [b"", b"north/", b"south"])
def test_a_payer_sees_no_events_of_other_members(ledger: ServiceHarness, topic_prefix: bytes) -> None:
    with pytest.raises(ApplicationError, match="permission_denied"):
        ledger.subscribe(topic_prefix, client=BOB)


def test_an_ordered_query_has_the_same_answer(ledger: ServiceHarness) -> None:
    assert ledger.call(b"balance north", client=ALICE) == ledger.query(b"balance north", client=ALICE) == b"100"


def test_the_ledger_is_deterministic() -> None:
    """The clients client-0, client-1 and client-2 send the operations in turn."""
    operations = [b"open", b"open", b"issue client-0 100", b"pay client-1 30 a", b"pay client-0 99 b"]
    check_determinism(Ledger, operations, roles=["payer", "issuer"])
