"""Every admin command that changes something becomes one line of the audit trail, the same at every replica."""

from __future__ import annotations

import pytest

from bft.execution.replicated_state import ReplicatedState
from bft.governance import audit_trail
from bft.governance.versions import Versions
from bft.kv import KeyValue
from bft.ops.descriptions import describe_command
from bft.proofs.audit import AuditAnswer
from bft.protocol.messages import RequestKind
from bft.service.results import Ok
from bft.state.system_records import SystemRecord
from bft_crypto.ca import CertificateAuthority
from bft_crypto.certificates import Certificate
from tests.checkpoints import restored_blocks
from tests.unit.governance.test_access_control import CHECKPOINT, Cluster, code


@pytest.fixture
def cluster(tmp_path) -> Cluster:
    return Cluster(CertificateAuthority.create(tmp_path, "test-0badcafe"), KeyValue())


def trail(cluster: Cluster, *, after: int = 0, name: str = "admin") -> AuditAnswer:
    told = cluster.call(name, after.to_bytes(8), kind=RequestKind.AUDIT)
    assert isinstance(told, Ok), told
    return AuditAnswer.decode(told.value)


def words(cluster: Cluster) -> list[tuple[str, str]]:
    return [(line.by, describe_command(line.kind, line.change)) for line in trail(cluster).lines]


def test_what_changed_is_told_with_its_author_and_what_changed_nothing_is_not(cluster):
    for command in (
        ("add-role", "orders"),
        ("add-role", "orders"),  # refused
        ("grant-permission", "orders", "readwrite", b"order/", b"order0"),
        ("grant-role", "owner", "orders"),
        ("grant-role", "owner", "orders"),  # the name has it already
        ("set-quota", b"order/", 1 << 20, None),
        ("set-store-limit", 1 << 40),
        ("set-store-limit", 0),  # refused
        ("show",),
    ):
        cluster.change("admin", *command)
    cluster.change("owner", "grant-role", "owner", "root")  # refused
    assert words(cluster) == [
        ("admin", "add the role orders"),
        ("admin", "let the role orders read and write all keys that begin with 'order/'"),
        ("admin", "give owner the role orders"),
        ("admin", "set the quota of all keys that begin with 'order/' to 1 MiB"),
        ("admin", "set the store's limit to 1048576 MiB"),
    ]


def test_revocations_and_upgrades_are_told_too(tmp_path):
    authority = CertificateAuthority.create(tmp_path, "test-0badcafe")
    cluster = Cluster(authority, KeyValue())
    cluster.state.known_versions = Versions(1, 2)
    cluster.call("admin", b"1.2", kind=RequestKind.UPGRADE)
    serials = [Certificate.from_der(cluster.certificates[name]).serial for name in ("reader", "writer")]
    for revoked in serials:
        cluster.call("owner", authority.revoke([revoked]).der, kind=RequestKind.REVOKE)
    assert words(cluster) == [
        ("admin", "execute by version 1.2 from now on"),
        *[("owner", f"revoke the certificates {serial:x}") for serial in serials],
    ]


def test_those_who_may_change_rights_see_the_trail_and_nobody_else(cluster):
    assert code(cluster.call("owner", bytes(8), kind=RequestKind.AUDIT)) == "permission_denied"
    for command in (("grant-role", "admin", "root"), ("grant-role", "owner", "root"), ("enable",)):
        cluster.change("admin", *command)
    assert len(trail(cluster, name="owner").lines) == 3
    cluster.change("owner", "revoke-role", "admin", "root")
    assert code(cluster.call("admin", bytes(8), kind=RequestKind.AUDIT)) == "permission_denied"


def test_a_long_trail_is_told_in_parts_that_leave_nothing_out(cluster, monkeypatch):
    monkeypatch.setattr(audit_trail, "ANSWER_BYTES_MAX", 300)
    for number in range(10):
        cluster.change("admin", "add-role", f"role-{number}")
    after, numbers = 0, []
    while lines := trail(cluster, after=after).lines:
        numbers += [line.number for line in lines]
        after = numbers[-1]
        assert 0 < len(lines) < 5
    assert numbers == list(range(1, 11))
    assert trail(cluster, after=2**64 - 1).lines == ()


def test_the_oldest_lines_go_when_the_trail_is_full_and_leave_nothing_in_the_state(cluster, monkeypatch):
    monkeypatch.setattr(audit_trail, "BYTES_MAX", 300)
    for number in range(10):
        cluster.change("admin", "add-role", f"role-{number}")
    numbers = [line.number for line in trail(cluster).lines]
    assert numbers == [7, 8, 9, 10]
    assert len(list(cluster.state.records.items(SystemRecord.AUDIT_TRAIL))) == 4


@pytest.mark.parametrize("way", ["restart or state transfer", "restore"])
def test_the_trail_goes_on_where_it_was(cluster, tmp_path, way):
    cluster.change("admin", "add-role", "before")
    blocks = cluster.checkpoint()
    if way == "restore":
        blocks = restored_blocks(blocks, now_ns=cluster.now_ns)
    state = ReplicatedState(KeyValue())
    state.restore(CHECKPOINT, blocks)
    again = Cluster(CertificateAuthority.load(tmp_path), KeyValue(), state)
    again.change("admin", "add-role", "after")
    assert [text for _, text in words(again)] == ["add the role before", "add the role after"]
