"""An approver is shown what the release does, whatever its proposer states."""

import asyncio
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest

from bft.errors import ConfigurationError, ExitCode
from bft.governance.pending_commands import CommandKind, PendingCommand
from bft.governance.policy import Policy
from bft.governance.releases import ReleaseCommand
from bft.governance.versions import Versions
from bft.ops.descriptions.commands import effects_of, identifier
from bft.ops.founding.new_cluster import Terms, found
from bft.ops.governance import approvals
from bft.ops.progress import ignore
from bft.ops.releases import installed_for, reason_to_refuse
from bft.ops.status.releases import Approved, has_other_terms
from bft.protocol.quorum import Quorums
from bft.protocol.rules.versions import NEWEST
from bft.protocol.values.declarations import declarations_of
from bft.releases.importer import loaded
from bft.releases.release import Release
from tests.helpers.execution.certified_batches import CONFIG
from tests.helpers.execution.journaled import bft
from tests.helpers.releases import command_for
from tests.helpers.status.reports import up

SERVICE = "vault:Vault"
CLUSTER = replace(CONFIG, service=SERVICE)
RULES = {"active": f"{NEWEST}.1", "known": f"{NEWEST}.1"}
FIRST = b"""
from bft.service import Context, Service, operation
class Vault(Service):
    @operation
    def open(self, ctx: Context) -> None: ...
"""
ADDED = b"""
    version = 2
    @operation(since=2)
    def seize(self, ctx: Context) -> None: ...
"""
OLD = Release.of_files("vault", {b"": FIRST})
NEW = Release.of_files("vault", {b"": FIRST + ADDED})


@pytest.fixture(autouse=True)
def installed(tmp_path, monkeypatch) -> None:
    (tmp_path / "vault.py").write_bytes(FIRST + ADDED)
    monkeypatch.syspath_prepend(tmp_path)


def proposed(declaring: Release, version: int = 2) -> ReleaseCommand:
    with loaded(SERVICE, declaring) as code:
        return command_for(NEW, code.cls, Versions(NEWEST, version))


def effects(command: ReleaseCommand) -> list[str]:
    with loaded(SERVICE, OLD) as code:
        in_force = declarations_of(code.cls, 1)
    proposal = PendingCommand("west", 0, 10, CommandKind.RELEASE, command.encode(), {"west": b""})
    return effects_of(proposal, 0, CLUSTER, Policy(), in_force)


def shown(command: ReleaseCommand) -> list[str]:
    """The effects that depend on the release."""
    return [line for line in effects(command) if not line.startswith("IRREVERSIBLE")]


def test_approvers_are_warned_that_a_new_version_is_irreversible():
    assert effects(proposed(NEW))[-1].startswith(f"IRREVERSIBLE: a switch to version {NEWEST}.2 ")


def test_an_accurate_proposal_is_shown_without_a_warning():
    assert shown(proposed(NEW)) == ["the operation seize is new, and requires no role"]


@pytest.mark.parametrize(("declaring", "version"), [(OLD, 2), (NEW, 3)], ids=["declarations", "version"])
def test_a_misleading_proposal_is_shown_with_its_real_effects_and_a_warning(declaring, version):
    effect, warning = shown(proposed(declaring, version))
    assert effect == "the operation seize is new, and requires no role"
    assert warning.startswith("DO NOT APPROVE")


@pytest.mark.parametrize(("vouching", "is_refused"), [(1, True), (2, False)])
def test_a_defect_is_refused_unless_a_weak_quorum_has_that_code_in_force(vouching, is_refused, tmp_path):
    (tmp_path / "vault.py").write_bytes(FIRST.replace(b"ctx: Context", b"ctx: Context, door: int = None"))
    with loaded(SERVICE) as code:
        assert code.release is not None
        command = command_for(code.release, code.cls, Versions(NEWEST, 1))
        declared = declarations_of(code.cls, 1)
    claims = [command.code] * vouching + [OLD.digest] * (4 - vouching)
    seen = [
        up(replica, approved_code=claim, release={"is_bound": True}, execution=RULES)
        for replica, claim in enumerate(claims)
    ]
    assert shown(command)[-1].startswith("DEFECT: the default of Vault.open.door")
    assert bool(reason_to_refuse(command, CLUSTER, declared, seen)) == is_refused


@pytest.mark.parametrize(
    ("release", "version", "reason"), [(NEW.unconfined(), 5, ""), (NEW, 5, "requires that version 6"), (NEW, 6, "")]
)
def test_a_confined_release_is_approved_only_when_every_replica_can_run_it(release, version, reason):
    command = proposed(NEW)._replace(code=release.digest)
    execution = {"active": f"{version}.1", "known": f"{NEWEST}.1"}
    seen = [up(each, approved_code=OLD.digest, release={"is_bound": True}, execution=execution) for each in range(4)]
    with loaded(SERVICE, OLD) as code:
        declared = declarations_of(code.cls, 1)
    refusal = reason_to_refuse(command, CLUSTER, declared, seen)
    assert reason in refusal
    assert bool(refusal) == bool(reason)
    assert ("the release is not confined" in shown(command)) != release.is_confined


def test_a_cluster_is_not_founded_with_a_confined_release_that_a_replica_may_be_unable_to_run(tmp_path):
    terms = Terms(service=f"{SERVICE}@{NEW.digest}", versions=Versions(5, 1))
    with pytest.raises(ConfigurationError, match=NEW.unconfined().digest):
        found(tmp_path / "cluster", [], terms)


@pytest.mark.parametrize(("overriding", "form"), [(False, NEW), (True, NEW.unconfined())])
def test_a_confined_successor_overrides_an_unconfined_release_in_its_unconfined_form(overriding, form, tmp_path):
    cluster = Mock(config=CLUSTER, directory=tmp_path, local=[])
    approved = Approved(OLD.unconfined().digest, (NEW.digest,), is_published=True)
    assert installed_for(cluster, approved, overriding=overriding) == form


def test_without_the_code_the_effects_are_unknown(tmp_path):
    (tmp_path / "vault.py").write_text("raise SystemExit('other code must not be imported')")
    (line,) = shown(proposed(OLD))
    assert line.startswith("UNKNOWN")


@pytest.mark.parametrize("source", ["", "import a_missing_library"], ids=["other code", "no library"])
def test_a_new_release_that_cannot_be_examined_is_approved_only_on_request(tmp_path, source):
    with loaded(SERVICE, OLD) as code:
        declared = declarations_of(code.cls, 1)
    command = proposed(NEW)
    (tmp_path / "vault.py").write_text(source)
    if source:
        command = command._replace(code=Release.of_files("vault", {b"": source.encode()}).digest)
    status = {"approved_code": OLD.digest, "release": {"is_bound": True}, "execution": RULES}
    seen = [up(replica, **status) for replica in range(4)]
    assert "--anyway" in reason_to_refuse(command, CLUSTER, declared, seen)
    assert reason_to_refuse(command, CLUSTER, declared, seen, anyway=True) == ""


@pytest.mark.parametrize(("reporting", "is_believed"), [(1, False), (2, True)])
def test_reproposing_a_release_requires_a_weak_quorum_to_report_different_terms(reporting, is_believed):
    false = proposed(OLD)
    terms = {"versions": str(false.versions), "declarations_digest": false.declarations_digest.hex()}
    seen = [up(replica, release={"successors": [NEW.digest], "terms": [terms]}) for replica in range(reporting)]
    assert has_other_terms(proposed(NEW), seen, Quorums.of(4)) == is_believed
    assert not has_other_terms(false, seen, Quorums.of(4))


def test_declarations_attached_by_the_proposer_are_ignored():
    assert shown(proposed(NEW)._replace(declarations=b"[" * 9999)) == [
        "the operation seize is new, and requires no role"
    ]


def proposal_of(declaring: Release) -> PendingCommand:
    return PendingCommand("west", 0, 10, CommandKind.RELEASE, proposed(declaring).encode(), {"west": b""})


@pytest.fixture
def own(tmp_path, monkeypatch):
    """An administrator of a cluster in which the old release is in force."""
    admin = AsyncMock()
    admin.proposals.return_value = 0, [proposal_of(OLD), proposal_of(NEW)]
    admin.policy.return_value = Policy()
    admin.approve.side_effect = lambda proposal, _key: proposal
    with loaded(SERVICE, OLD) as code:
        admin.declarations.return_value = declarations_of(code.cls, 1)
    execution = {"active": f"{NEWEST}.1", "known": f"{NEWEST}.1"}
    seen = [up(each, approved_code=OLD.digest, release={"is_bound": True}, execution=execution) for each in range(4)]
    monkeypatch.setattr(approvals, "Admin", lambda _: admin)
    monkeypatch.setattr(approvals, "observe", lambda _: seen)
    monkeypatch.setattr(approvals.Administrator, "key", "key")
    client = AsyncMock(cluster=CLUSTER)
    return approvals.Administrator(tmp_path, client, ignore, identity="admin", reason="", timeout_s=1)


def test_the_command_rejects_a_misleading_proposal_but_approves_an_accurate_one(own, tmp_path, monkeypatch):
    false, true = proposal_of(OLD), proposal_of(NEW)
    monkeypatch.setattr("bft.cli.proposals.as_member", lambda _, review: asyncio.run(review(own)))
    said = bft("approve", identifier(false), identifier(true), "--yes", "--cluster", tmp_path, code=ExitCode.SERVICE)
    assert f"{identifier(false)} was not approved" in said
    own.admin.approve.assert_awaited_once_with(true, "key")


def test_a_script_cannot_approve_a_misleading_proposal(own):
    with pytest.raises(approvals.UnsoundRelease, match="declarations differ"):
        asyncio.run(own.approve(proposal_of(OLD)))
    own.admin.approve.assert_not_awaited()


def test_nothing_is_signed_without_the_confirmation(own):
    asyncio.run(own.approve(proposal_of(NEW), confirm=lambda: False))
    own.admin.approve.assert_not_awaited()
