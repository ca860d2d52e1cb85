"""The saved audit trail proves each line offline, and shows what was changed, invented or left out."""

from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from bft.common.codec.signer import KeySigner
from bft.common.proofs.audit import AuditLine, Gap, verified
from bft.common.proofs.receipt import Receipt
from bft.errors import InvalidArgument, VerificationFailed
from bft.execution.replicated_state import ReplicatedState
from bft.governance import audit_trail
from bft.governance.audit_trail import AuditTrail
from bft.governance.pending_commands import CommandKind
from bft.kv import KeyValue
from bft.ops.governance.audit_trail import verify_trail
from bft.protocol.contract.results import encode_ok
from bft.protocol.messages import Request, RequestKind
from bft.protocol.parameters import Parameters
from bft.protocol.rules.versions import NEWEST, RULES
from bft_crypto.signatures import Domain
from tests.unit.client.world import KEY, SESSION, cluster_of
from tests.unit.common.proofs.receipts import receipt_of

CLUSTER = cluster_of(Parameters(n=4))
NEXT_EPOCH = cluster_of(Parameters(n=4), epoch=1)


class Trail:
    """A cluster's audit trail, which can be saved as receipts."""

    def __init__(self) -> None:
        self.trail = AuditTrail(ReplicatedState(KeyValue()).records)
        self.rules = RULES[NEWEST]
        self.time_ns = 0

    def change(self, *changes: bytes) -> None:
        for change in changes:
            self.time_ns += 10**9
            self.trail.add(CommandKind.POLICY, change, by="admin", time_ns=self.time_ns, rules=self.rules)

    def save(self, after: int, cluster=CLUSTER, **how) -> Receipt:
        request = Request(KEY.public.raw, SESSION, 1, 0, RequestKind.AUDIT, (after.to_bytes(8),))
        signed = KeySigner(KEY, Domain("test", cluster.epoch)).sign(request)
        answer = encode_ok(self.trail.after(after, time_ns=self.time_ns))
        return receipt_of(signed, cluster=cluster, results=(answer,), **how)


@pytest.fixture
def trail() -> Trail:
    return Trail()


@pytest.fixture
def saved(trail: Trail) -> list[Receipt]:
    """Lines 1 and 2, lines 3 and 4, line 5."""
    receipts = []
    for changes in ((b"a", b"b"), (b"c", b"d"), (b"e",)):
        after, _ = trail.trail._newest()
        trail.change(*changes)
        receipts.append(trail.save(after))
    return receipts


def changes(found: list[AuditLine | Gap]) -> list[bytes | Gap]:
    return [line if isinstance(line, Gap) else line.change for line in found]


def test_saved_receipts_together_prove_the_whole_audit_trail(saved):
    found, until_ns, _ = verified(saved, CLUSTER)
    assert changes(found) == [b"a", b"b", b"c", b"d", b"e"]
    assert until_ns == 5 * 10**9


def test_the_latest_receipt_vouches_for_lines_of_earlier_epochs(trail, saved):
    trail.change(b"f")
    found, *_ = verified([*saved, trail.save(5, NEXT_EPOCH)], NEXT_EPOCH)
    assert changes(found) == [b"a", b"b", b"c", b"d", b"e", b"f"]
    with pytest.raises(VerificationFailed, match="epoch"):
        verified(saved, NEXT_EPOCH)


def forged(trail: Trail, saved: list[Receipt]) -> list[Receipt]:
    """Forge line 5, signed by only one replica."""
    other = Trail()
    other.change(b"a", b"b", b"c", b"d", b"invented")
    lie = other.save(4, replicas=(0, 2))
    return [*saved[:2], replace(lie, vouchers=lie.vouchers[:1])]


def changed(trail: Trail, saved: list[Receipt]) -> list[Receipt]:
    """Change a line in the middle."""
    result = saved[1].results[0]
    assert result.count(b"\xc4\x01c") == 1
    return [saved[0], replace(saved[1], results=(result.replace(b"\xc4\x01c", b"\xc4\x01x"),)), saved[2]]


def rewritten(trail: Trail, saved: list[Receipt]) -> list[Receipt]:
    """Replace the middle receipt with one whose lines are consistent with each other."""
    other = Trail()
    other.change(b"a", b"b", b"x", b"d")
    return [saved[0], replace(other.save(2), vouchers=saved[1].vouchers), saved[2]]


@pytest.mark.parametrize(
    "lie",
    [
        forged,
        changed,
        rewritten,
        lambda _, saved: [saved[0], saved[2]],
        lambda _, saved: [saved[1], saved[0], saved[2]],
        lambda _, saved: [*saved, saved[2]],
    ],
    ids=["invented", "changed", "rewritten", "left out", "in another order", "twice"],
)
def test_forged_changed_or_omitted_audit_lines_fail_verification(
    trail, saved, lie: Callable[[Trail, list[Receipt]], list[Receipt]]
):
    with pytest.raises(VerificationFailed):
        verified(lie(trail, saved), CLUSTER)


def test_audit_lines_dropped_before_being_saved_are_reported_as_a_gap(trail, saved, monkeypatch, tmp_path):
    monkeypatch.setattr(audit_trail, "AUDIT_TRAIL_BYTES_MAX", 200)
    trail.rules = RULES[5]
    trail.change(*[b"%d" % number for number in range(10)])
    found, *_ = verified([*saved, trail.save(5)], CLUSTER)
    assert changes(found) == [b"a", b"b", b"c", b"d", b"e", Gap(6, 12), b"7", b"8", b"9"]
    for number, receipt in enumerate([*saved, trail.save(5)]):
        receipt.save(tmp_path / f"{number}.receipt")
    monkeypatch.setattr("bft.ops.governance.audit_trail.load_epochs", lambda _: CLUSTER)
    assert "except 7 that the cluster dropped" in verify_trail(tmp_path, tmp_path)[1]
    with pytest.raises(InvalidArgument, match="beyond the audit trail"):
        verify_trail(tmp_path, tmp_path, since=datetime(2100, 1, 1, tzinfo=UTC))
    with pytest.raises(VerificationFailed, match="are missing"):
        verified([*saved[:2], trail.save(5)], CLUSTER)


def test_audit_receipts_and_ordinary_receipts_are_not_interchangeable(saved):
    with pytest.raises(VerificationFailed, match="not about the audit trail"):
        verified([receipt_of()], CLUSTER)
    with pytest.raises(VerificationFailed, match="of kind AUDIT, not APPLICATION"):
        saved[0].verify(CLUSTER)
