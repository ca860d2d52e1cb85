"""Every admin command that changes something becomes one line of the audit trail, the same at every replica."""

import pytest

from bft.common.proofs.changes import MemberChange
from bft.governance import audit_trail
from bft.governance.pending_commands import CommandKind
from bft.governance.versions import Versions
from bft.ops.descriptions.commands import describe_command
from bft.protocol.messages import RequestKind
from bft.protocol.rules.versions import NEWEST
from bft.state.store import SystemRecords
from bft.state.system_records import SystemRecord
from tests.helpers.execution.consortium import GovernedCluster, code, revocations


@pytest.fixture
def cluster() -> GovernedCluster:
    return GovernedCluster.of_one()


def test_the_audit_trail_lists_only_effective_changes_with_proposer_and_approvers():
    cluster = GovernedCluster()
    cluster.state.release.known_versions = Versions(NEWEST, 2)
    cluster.change_policy(("role", "orders"), ("permit", "orders", "readwrite", b"order/", b"order0"))
    cluster.agree(CommandKind.UPGRADE, b"%d.2" % NEWEST)
    cluster.agree(CommandKind.UPGRADE, b"%d.2" % NEWEST)  # refused
    cluster.propose("west", CommandKind.POLICY, cluster.policy_change(("role", "waiting")))
    for number, serials in enumerate(([10], [10], [10, 11, 12]), start=1):
        cluster.call("west/alice", revocations("west", number, serials), kind=RequestKind.REVOKE)
    cluster.change_members(MemberChange(2))
    others = ("north", "south")
    assert [
        (line.by, line.approved_by, describe_command(line.kind, line.change)) for line in cluster.trail().lines
    ] == [
        (
            "east",
            others,
            ["change revision 0 of the policy:", "+ role orders", '+ role orders may read and write "order/*"'],
        ),
        ("east", others, [f"use execution version {NEWEST}.2 from now on"]),
        ("west/alice", (), ["revoke the certificates a"]),
        ("west/alice", (), ["revoke the certificates b, c"]),
        ("east", others, ["the threshold is 2", "replica 0 leads first"]),
    ]


def test_reading_the_audit_trail_requires_an_admin_certificate(cluster):
    cluster.change_policy(("access-control",), ("grant", "alice", "root"))
    assert code(cluster.call("alice", bytes(8), kind=RequestKind.AUDIT)) == "permission_denied"
    assert len(cluster.trail().lines) == 1


def test_a_long_audit_trail_is_paginated_without_gaps(cluster, monkeypatch):
    monkeypatch.setattr(audit_trail, "AUDIT_ANSWER_BYTES_MAX", 300)
    for number in range(10):
        cluster.change_policy(("role", f"role-{number}"))
    after, numbers = 0, []
    while lines := cluster.trail(after).lines:
        numbers += [line.number for line in lines]
        after = numbers[-1]
        assert 0 < len(lines) < 5
    assert numbers == list(range(1, 11))
    assert cluster.trail(2**64 - 1).lines == ()


def test_version_5_deletes_the_oldest_lines_of_a_full_audit_trail_and_version_6_keeps_the_rest(cluster, monkeypatch):
    monkeypatch.setattr(audit_trail, "AUDIT_TRAIL_BYTES_MAX", 300)
    cluster.state.set_initial_versions(Versions(5, 1))
    for number in range(10):
        cluster.change_policy(("role", f"role-{number}"))
    numbers = [line.number for line in cluster.trail().lines]
    assert numbers == [7, 8, 9, 10]
    assert len(list(cluster.state.records.items(SystemRecord.AUDIT_TRAIL))) == 4

    cluster.agree(CommandKind.UPGRADE, b"6.1")
    oldest = cluster.trail().lines[0].number
    for number in range(10):
        cluster.change_policy(("role", f"later-{number}"))
    assert [line.number for line in cluster.trail().lines] == list(range(oldest, 22))


def test_a_start_and_a_command_read_no_old_line_and_a_query_reads_only_its_page(cluster, monkeypatch):
    monkeypatch.setattr(audit_trail, "AUDIT_ANSWER_BYTES_MAX", 300)
    for number in range(30):
        cluster.change_policy(("role", f"role-{number}"))
    items = SystemRecords.items
    read = set()

    def counted_items(records, kind, **options):
        for suffix, record in items(records, kind, **options):
            if kind is SystemRecord.AUDIT_TRAIL:
                read.add(int.from_bytes(suffix))
            yield suffix, record

    monkeypatch.setattr(SystemRecords, "items", counted_items)
    cluster.restart()
    cluster.change_policy(("role", "after"))
    assert read == {30}
    page = [line.number for line in cluster.trail(after=10).lines]
    assert read == {*page, page[-1] + 1, 30, 31}


@pytest.mark.parametrize("way", ["restart or state transfer", "restore"])
def test_the_audit_trail_continues_after_a_restart_or_restore(cluster, way):
    cluster.change_policy(("role", "before"))
    cluster.restart(from_backup=way == "restore")
    cluster.change_policy(("role", "after"))
    told = [describe_command(line.kind, line.change)[1] for line in cluster.trail().lines]
    assert told == ["+ role before", "+ role after"]
