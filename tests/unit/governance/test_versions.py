"""All replicas switch execution versions at the same batch, and a replica stops if it does not know the version."""

import pytest
from msgspec import structs

from bft import ApplicationError, kv
from bft.consensus.effects import Executed, Send
from bft.consensus.events import ClientRequest
from bft.execution.replicated_state import ReplicatedState
from bft.execution.running_release import RunningRelease
from bft.governance.pending_commands import CommandKind, PendingCommand
from bft.governance.versions import UnknownVersion, UpgradeCommand, Versions
from bft.kv import operations
from bft.protocol.contract.results import NotOk, Ok, decode_result, encode_refusal
from bft.protocol.messages import (
    Authenticated,
    Batch,
    Batches,
    CertifiedBatch,
    Outcome,
    Prepare,
    Request,
    RequestKind,
    Status,
    ViewChange,
)
from bft.protocol.parameters import SECOND
from bft.protocol.rejections import Rejection
from bft.protocol.rules.versions import NEWEST, OLDEST, RULES
from bft.service import Context, StateMachine
from tests.helpers.consensus.requests import SESSION, operation, outcomes, register
from tests.helpers.consensus.stage import TENANT, Stage, rejections, sent
from tests.helpers.consensus.symbolic_proposals import symbolic_proposal
from tests.helpers.execution.checkpoints import blocks_at, restored_blocks
from tests.helpers.execution.consortium import code

EARLIER_NS = Stage(n=4, me=1).now.wall_ns - 1000
FIRST = Versions(OLDEST, 1)
RETIRED = Versions(OLDEST - 1, 1)
NEXT = Versions(OLDEST + 1, 2)  # `Teller` has a version 2
KNOWN = Versions(NEWEST, 2)
BEYOND = Versions(NEWEST + 1, 2)
CODE = "a" * 40


class Teller(StateMachine):
    """Answers with the version of its own rules."""

    version = 2

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        return b"%d" % ctx.version


def stage_at(versions: Versions) -> Stage:
    """Return replica 1 of 4, with one client, in a cluster that runs these versions."""
    stage = Stage(n=4, me=1, service=Teller(), checkpoint_interval=8)
    state_of(stage).set_initial_versions(versions)
    stage.order(1, register())
    return stage


@pytest.fixture
def old() -> Stage:
    return stage_at(FIRST)


def state_of(stage: Stage) -> ReplicatedState:
    state = stage.executor.state
    assert isinstance(state, ReplicatedState)
    return state


def upgrade(number: int, to: Versions | bytes, session: int = SESSION) -> Authenticated[Request]:
    command = to if isinstance(to, bytes) else str(to).encode()
    return operation(
        number,
        symbolic_proposal(CommandKind.UPGRADE, command, since_ns=EARLIER_NS + number),
        kind=RequestKind.PROPOSAL,
        session=session,
    )


def codes(found: list[Outcome]) -> list[str]:
    """Return the result code of each proposal."""
    return [code(PendingCommand.decode(each.value) if isinstance(each, Ok) else each) for each in results(found)]


def results(found: list[Outcome]) -> list[Ok | NotOk]:
    return [decode_result(outcome.results[0]) for outcome in found]


def test_an_upgrade_takes_effect_in_the_next_batch(old: Stage) -> None:
    before, upgraded, after = outcomes(old.order(2, operation(1), upgrade(2, NEXT), operation(3)))
    assert (results([before, after]), codes([upgraded])) == ([Ok(b"1")] * 2, [""])
    assert results(outcomes(old.order(3, operation(4)))) == [Ok(b"2")]
    assert old.executor.state.in_force.versions == NEXT


@pytest.mark.parametrize("second", [NEXT, NEXT._replace(service=1)], ids=str)
def test_a_second_upgrade_cannot_undo_the_first(old: Stage, second: Versions) -> None:
    state_of(old).release.known_versions = Versions(9, 9)
    assert codes(outcomes(old.order(2, upgrade(1, NEXT), upgrade(2, second)))) == ["", "wrong_version"]
    assert codes(outcomes(old.order(3, upgrade(3, second)))) == ["wrong_version"]
    assert old.executor.state.in_force.versions == NEXT


@pytest.mark.parametrize(
    "wanted",
    [
        FIRST,
        RETIRED,
        Versions(NEXT.bft + 2, 2),
        NEXT._replace(service=4),
        b"",
        b"1",
        b"1.2 ",
        b"01.2",
        b"\xff",
        b"1.-2",
    ],
    ids=str,
)
def test_an_upgrade_cannot_lower_or_skip_a_version(wanted: Versions | bytes) -> None:
    stage = stage_at(NEXT)
    state_of(stage).release.known_versions = Versions(9, 9)
    assert codes(outcomes(stage.order(2, upgrade(1, wanted)))) in (["wrong_version"], ["bad_version"])
    assert stage.executor.state.in_force.versions == NEXT


@pytest.mark.parametrize("beyond", [BEYOND, Versions(NEWEST, 3)], ids=["of bft", "of the service"])
def test_a_replica_stops_when_an_unknown_version_is_committed(beyond: Versions) -> None:
    """The replica did not vote for the upgrade, but a quorum did, and a peer sends it the certified batch."""
    stage = stage_at(KNOWN)
    batch = Batch(stage.now.wall_ns, (upgrade(1, beyond),))
    certified = CertifiedBatch(batch, tuple(stage.commit(other, seq=2, digest=batch.digest) for other in (0, 2, 3)))
    for peer in (2, 3):
        stage.receive(peer, Status(0, active=True, last_executed=2, stable=0, oldest_batch=1))
    stage.wait(SECOND)
    asked = [effect.to for effect in stage.effects if isinstance(effect, Send)][-1]
    with pytest.raises(UnknownVersion) as stopped:
        stage.receive(asked, Batches((certified,)))
    assert (stopped.value.agreed, stopped.value.known) == (beyond, KNOWN)


@pytest.mark.parametrize("beyond", [BEYOND, Versions(NEWEST, 3)], ids=["of bft", "of the service"])
def test_a_replica_does_not_vote_for_an_unknown_version(beyond: Versions) -> None:
    stage = stage_at(KNOWN)
    assert rejections(stage.step(ClientRequest(upgrade(1, beyond), TENANT))) == [Rejection.UPGRADE_REFUSED]
    assert sent(stage.order(2, upgrade(1, beyond)), Prepare) == []


@pytest.mark.parametrize("versions", [FIRST, NEXT, BEYOND], ids=["in force", "next", "unknown"])
def test_an_upgrade_causes_no_view_change_if_replicas_run_the_same_code(versions: Versions) -> None:
    """A backup waits only for requests that the primary accepts and that the backup itself votes for."""
    backup = stage_at(FIRST)
    state_of(backup).release.known_versions = NEXT
    if not rejections(backup.step(ClientRequest(upgrade(1, versions), TENANT))):
        assert sent(backup.order(2, upgrade(1, versions)), Prepare)
    backup.wait(4 * backup.parameters.request_timeout_ns)
    assert sent(backup.effects, ViewChange) == []


def test_an_upgrade_without_a_quorum_causes_only_one_view_change(old: Stage) -> None:
    old.step(ClientRequest(upgrade(1, NEXT), TENANT))
    old.wait(2 * old.parameters.request_timeout_ns)
    assert [change.view for change in sent(old.effects, ViewChange)][:1] == [1]
    (first,) = [effect.batch.digest for effect in old.effects if isinstance(effect, Executed)]
    prepared = (old.prepared(view=0, seq=1, digest=first),)
    old.receive(2, old.new_view(2, [old.view_change(other, view=2, prepared=prepared) for other in (0, 2, 3)]))
    old.effects.clear()
    old.wait(4 * old.parameters.request_timeout_ns)
    assert old.replica.view == 2
    assert sent(old.effects, ViewChange) == []


@pytest.mark.parametrize("versions", [FIRST, NEXT], ids=str)
def test_versions_survive_a_state_transfer_and_a_restore(versions: Versions) -> None:
    stage = stage_at(versions)
    stage.order(2, operation(1))
    state = state_of(stage)
    root = state.checkpoints.take(8)
    blocks = blocks_at(state, 8)
    for adopted in (blocks, restored_blocks(blocks, now_ns=1)):
        other = ReplicatedState(Teller())
        other.checkpoints.restore(8, adopted)
        assert other.in_force.versions == versions
    other = ReplicatedState(Teller())
    assert other.checkpoints.restore(8, blocks) == root == other.root()


def test_a_replica_with_a_retired_version_neither_executes_nor_stops_when_a_peer_sends_an_old_batch() -> None:
    """A wiped replica begins with the versions of the founding, and a faulty peer may have kept the first batch."""
    stage = Stage(n=4, me=1, service=Teller(), checkpoint_interval=8)
    state_of(stage).set_initial_versions(RETIRED)
    batch = Batch(stage.now.wall_ns, (register(),))
    stage.receive(0, stage.proposal(seq=1, batch=batch))
    for other in (0, 2, 3):
        stage.receive(other, stage.commit(other, seq=1, digest=batch.digest))
    assert stage.replica.last_executed == 0


def test_execution_pauses_while_the_adopted_state_has_a_retired_version() -> None:
    """A faulty peer may serve any state that was ever certified."""
    state = ReplicatedState(Teller())
    may_execute = []
    for seq, versions in ((8, RETIRED), (16, FIRST)):
        source = ReplicatedState(Teller())
        source.in_force.versions = versions
        source.checkpoints.take(seq)
        state.checkpoints.restore(seq, blocks_at(source, seq))
        may_execute.append(state.release.may_execute)
    assert may_execute == [False, True]


def test_loading_a_state_with_an_unknown_version_raises() -> None:
    ahead = ReplicatedState(Teller())
    ahead.in_force.versions = BEYOND
    ahead.checkpoints.take(8)
    with pytest.raises(UnknownVersion):
        ReplicatedState(Teller()).checkpoints.restore(8, blocks_at(ahead, 8))


def test_a_lagging_backup_votes_for_an_upgrade_from_an_unseen_session() -> None:
    """Sessions and rights are checked at execution. Otherwise one administrator could depose correct primaries."""
    stage = Stage(n=4, me=1, service=Teller(), checkpoint_interval=8, is_first_batch_alone=False)
    state_of(stage).in_force.versions = FIRST
    proposal = stage.proposal(seq=2, batch=Batch(stage.now.wall_ns, (upgrade(1, NEXT),)))
    assert [vote.seq for vote in sent(stage.receive(0, proposal), Prepare)] == [2]


@pytest.mark.parametrize(("versions", "following"), [(FIRST, NEXT), (NEXT, Versions(NEWEST, 3))], ids=str)
def test_an_upgrade_request_from_a_non_administrator_is_rejected_before_ordering(
    versions: Versions, following: Versions
) -> None:
    """Otherwise any client could force repeated view changes during a rolling upgrade."""
    stage = stage_at(versions)
    state_of(stage).release.known_versions = Versions(NEWEST, 3)
    stranger = upgrade(1, following, session=SESSION + 1)
    assert rejections(stage.step(ClientRequest(stranger, TENANT))) == [Rejection.UPGRADE_REFUSED]
    assert rejections(stage.step(ClientRequest(upgrade(1, following), TENANT))) == []


def with_code(number: int, versions: Versions, digest: str) -> Authenticated[Request]:
    return upgrade(number, UpgradeCommand(versions, digest).encode())


@pytest.mark.parametrize("versions", [Versions(OLDEST, 2), NEXT], ids=["of the service alone", "of bft too"])
def test_a_replica_does_not_vote_for_an_upgrade_that_names_code(old: Stage, versions: Versions) -> None:
    assert rejections(old.step(ClientRequest(with_code(1, versions, CODE), TENANT))) == [Rejection.UPGRADE_REFUSED]
    assert sent(old.order(2, with_code(1, versions, CODE)), Prepare) == []


@pytest.fixture
def voting_for_code(monkeypatch: pytest.MonkeyPatch) -> None:
    """Stored batches contain upgrades that name code, although no replica votes for a new one."""
    monkeypatch.setattr(RunningRelease, "knows", lambda *_: True)


@pytest.mark.usefixtures("voting_for_code")
def test_the_approved_code_is_part_of_the_state(old: Stage) -> None:
    old.order(2, with_code(1, NEXT, CODE))
    state_of(old).checkpoints.take(8)
    other = ReplicatedState(Teller())
    other.checkpoints.restore(8, blocks_at(state_of(old), 8))
    assert other.in_force.approved_code == CODE


@pytest.mark.usefixtures("voting_for_code")
def test_a_patch_for_the_current_version_can_be_approved_only_once(old: Stage) -> None:
    found = [codes(outcomes(old.order(seq, with_code(seq, FIRST, CODE)))) for seq in (2, 3)]
    assert found == [[""], ["bad_upgrade"]]  # the cluster now binds its release
    assert (state_of(old).in_force.versions, state_of(old).in_force.approved_code) == (FIRST, CODE)


@pytest.mark.usefixtures("voting_for_code")
def test_a_patch_cannot_lower_the_version() -> None:
    stage = stage_at(NEXT)
    assert codes(outcomes(stage.order(2, with_code(1, FIRST, CODE)))) == ["wrong_version"]


@pytest.mark.parametrize("digest", [CODE[1:], CODE + "a", CODE.upper(), CODE + "\n"])
def test_an_upgrade_with_a_malformed_digest_is_refused(old: Stage, digest: str) -> None:
    assert codes(outcomes(old.order(2, upgrade(1, f"{NEXT} {digest}".encode())))) == ["bad_version"]


@pytest.mark.parametrize("version", RULES)
def test_an_opcode_from_a_later_version_is_refused_like_an_unknown_opcode(version):
    rules = structs.replace(RULES[version], opcodes=RULES[version].opcodes - {kv.Opcode.STATUS})
    assert operations.decode(kv.encode_status(), RULES[version]) == operations.Status()
    with pytest.raises(ApplicationError) as refused:
        operations.decode(kv.encode_status(), rules)
    with pytest.raises(ApplicationError) as unknown:
        operations.decode(b"\x91\x63", rules)
    assert encode_refusal(refused.value) == encode_refusal(unknown.value)


def test_the_newest_version_supports_every_opcode_and_proposable_command():
    assert RULES[NEWEST].opcodes == set(kv.Opcode)
    assert RULES[NEWEST].proposed_commands == set(CommandKind) - {CommandKind.REVOKE, CommandKind.RESTORE}
