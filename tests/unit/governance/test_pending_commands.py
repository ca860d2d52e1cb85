"""With several administrators, every admin command needs enough approvals, and every client needs admission."""

from __future__ import annotations

from collections import Counter
from typing import Any

import msgpack
import pytest

from bft.core.ports import Upgrade
from bft.execution.executor import BatchExecutor
from bft.execution.replicated_state import ReplicatedState
from bft.governance import ports
from bft.governance.access_control import AccessControl, encode_access_command
from bft.governance.administrators import Administrators, decode, encode_admission
from bft.governance.pending_commands import (
    COMMAND_BYTES_MAX,
    PER_ADMINISTRATOR_MAX,
    PendingCommand,
    decode_proposals,
    encode_decision,
)
from bft.governance.versions import FIRST, Versions
from bft.kv import KeyValue, encode_get, encode_put, stored_key
from bft.proofs.audit import AuditAnswer
from bft.protocol.messages import Batch, ClientKey, Outcome, ReplyStatus, Request, RequestKind
from bft.protocol.parameters import Parameters
from bft.service.results import Error, Ok, decode_result
from bft.sim.symbolic import (
    ClientSigner,
    Registry,
    SymbolicAdmission,
    symbolic_appointment,
    symbolic_change,
)
from bft.state.system_records import SystemRecord
from bft_crypto.digests import sha256
from tests.checkpoints import blocks_at, restored_blocks

BEGIN_NS = 10**18
DAY_NS = 86_400 * 10**9
DECIDING = ("north", "south", "west")
ADD_ROLE = encode_access_command("add-role", "clerk")


def key_of(name: str) -> ClientKey:
    return sha256(name.encode())


def code(result: Ok | Error) -> str:
    return "" if isinstance(result, Ok) else result.code


class StolenKey(SymbolicAdmission):
    """A thief has the CA's key: every certificate is valid, whatever name and key it has."""

    def admit(self, certificate: bytes, *, client: ClientKey, time_ns: int) -> ports.CertifiedClient | None:
        name, is_administrator = msgpack.unpackb(certificate)
        return ports.CertifiedClient(name, 7, is_administrator)


class Cluster:
    """One replica, in whose cluster two of three administrators decide; a client is a name and the name of its key.

    With threshold 0 the CA decides alone.
    """

    def __init__(self, blocks: list[bytes] | None = None, threshold: int = 2) -> None:
        self.state = ReplicatedState(KeyValue())
        if blocks is not None:
            self.state.restore(0, blocks)
        elif threshold:
            deciding = Administrators.of(threshold, {name: key_of(name) for name in DECIDING})
            self.state.records.put(SystemRecord.ADMINISTRATORS, deciding.record)
        self._execution = BatchExecutor(Parameters(n=4), StolenKey(), self.state)
        if blocks is not None:
            self._execution.adopt(0)
        self.now_ns = BEGIN_NS
        self.sessions: dict[str, int] = {}
        self._numbers: Counter[str] = Counter()

    def order(self, by: str, kind: RequestKind, *operations: bytes, session: int, number: int) -> Outcome:
        self.now_ns += 1
        request = Request(key_of(by), session, number, 0, kind, operations)
        batch = Batch(self.now_ns, (ClientSigner(Registry(4), request.client).sign(request),))
        (outcome,) = self._execution.execute(batch).outcomes
        return outcome

    def register(self, name: str, *, key: str = "", is_administrator: bool = True) -> bool:
        """Whether a client gets a session with a certificate for this name and key."""
        holder = key or name
        certificate = msgpack.packb([name, is_administrator])
        outcome = self.order(holder, RequestKind.REGISTER, certificate, session=0, number=self.now_ns)
        if outcome.status is not ReplyStatus.EXECUTED:
            return False
        self.sessions[holder] = int.from_bytes(outcome.results[0])
        self._numbers[holder] = 0
        return True

    def call(self, by: str, kind: RequestKind, *operations: bytes) -> Ok | Error:
        if by not in self.sessions:
            assert self.register(by)
        self._numbers[by] += 1
        outcome = self.order(by, kind, *operations, session=self.sessions[by], number=self._numbers[by])
        return decode_result(outcome.results[0]) if outcome.results else Error(outcome.status.name, "")

    def decide(self, by: str, *words: Any) -> PendingCommand | str:
        """The proposal after this request, or the code of the error."""
        answer = self.call(by, RequestKind.PROPOSAL, msgpack.packb(words))
        return answer.code if isinstance(answer, Error) else decode_proposals(answer.value)[2][0]

    def propose(self, by: str, kind: RequestKind, command: bytes, *, valid_ns: int = DAY_NS) -> PendingCommand:
        made = self.decide(by, "propose", int(kind), command, valid_ns)
        assert isinstance(made, PendingCommand), made
        return made

    def agree(self, kind: RequestKind, command: bytes) -> Ok | Error:
        """North proposes, south approves; the outcome."""
        done = self.decide("south", "approve", self.propose("north", kind, command).digest)
        assert isinstance(done, PendingCommand), done
        return decode_result(done.outcome)

    @property
    def proposals(self) -> list[PendingCommand]:
        answer = self.call("north", RequestKind.PROPOSAL, msgpack.packb(["show"]))
        assert isinstance(answer, Ok)
        return decode_proposals(answer.value)[2]

    @property
    def rights(self) -> AccessControl:
        return AccessControl(self.state.records.get(SystemRecord.ACCESS_CONTROL) or b"")

    def restarted(self) -> Cluster:
        """A replica that has this one's state, and goes on."""
        root = self._execution.checkpoint()
        seq = self._execution.last_executed
        other = Cluster()
        assert other.state.restore(seq, blocks_at(self.state, seq)) == root
        other._execution.adopt(seq)
        other.now_ns, other.sessions, other._numbers = self.now_ns, dict(self.sessions), self._numbers.copy()
        return other

    @property
    def root(self) -> bytes:
        return self._execution.root()


@pytest.fixture
def cluster() -> Cluster:
    return Cluster()


def test_an_admin_command_is_applied_when_enough_administrators_have_approved_it(cluster: Cluster) -> None:
    made = cluster.propose("north", RequestKind.RIGHTS, ADD_ROLE)
    assert not made.outcome
    assert not cluster.rights.roles
    done = cluster.decide("south", "approve", made.digest)
    assert isinstance(done, PendingCommand)
    assert (decode_result(done.outcome), list(done.approvals)) == (Ok(b""), ["north", "south"])
    assert "clerk" in cluster.rights.roles
    assert cluster.decide("west", "approve", made.digest) == "proposal_over"


def test_the_proposers_own_second_approval_is_not_anothers(cluster: Cluster) -> None:
    made = cluster.propose("north", RequestKind.RIGHTS, ADD_ROLE)
    again = cluster.decide("north", "approve", made.digest)
    assert isinstance(again, PendingCommand)
    assert not again.outcome


@pytest.mark.parametrize(
    ("kind", "command"),
    [
        (RequestKind.RIGHTS, ADD_ROLE),
        (RequestKind.REVOKE, b"a list that the CA signed"),
        (RequestKind.CHANGE_REPLICA, symbolic_change(1)),
        (RequestKind.UPGRADE, b"3.1"),
        (RequestKind.ADMISSION, encode_admission("expel", "north")),
    ],
)
def test_no_administrator_gives_an_admin_command_alone(cluster: Cluster, kind: RequestKind, command: bytes) -> None:
    before = cluster.state.records.get(SystemRecord.ADMINISTRATORS), cluster.state.records.get(SystemRecord.REVOCATIONS)
    refused = cluster.call("north", kind, command)
    assert isinstance(refused, Error)
    assert refused.code == "needs_approval"
    assert (
        cluster.state.records.get(SystemRecord.ADMINISTRATORS),
        cluster.state.records.get(SystemRecord.REVOCATIONS),
    ) == before
    assert not cluster.rights.roles
    assert isinstance(cluster.call("north", RequestKind.APPLICATION, encode_put(b"key", b"value")), Ok)


def test_a_stolen_ca_key_admits_nobody(cluster: Cluster) -> None:
    assert cluster.agree(RequestKind.ADMISSION, encode_admission("admit", "alice", key_of("alice"), False)) == Ok(b"")
    assert cluster.register("alice", is_administrator=False)
    for name, key, is_administrator in (
        ("mallory", "mallory", False),
        ("mallory", "mallory", True),
        ("alice", "mallory", False),  # a known name with the thief's key
        ("alice", "alice", True),  # a known client as an administrator
        ("mallory", "alice", False),
        ("north", "mallory", True),
        ("north", "alice", True),
        ("alice", "north", False),
    ):
        assert not cluster.register(name, key=key, is_administrator=is_administrator), (name, key)


def test_the_programs_of_an_administrator_may_have_a_clients_certificate_for_its_key(cluster: Cluster) -> None:
    assert cluster.register("north", is_administrator=False)
    assert not cluster.register("north", key="mallory", is_administrator=False)


def test_a_client_does_not_decide(cluster: Cluster) -> None:
    cluster.agree(RequestKind.ADMISSION, encode_admission("admit", "ops", key_of("ops"), True))
    made = cluster.propose("north", RequestKind.RIGHTS, ADD_ROLE)
    assert cluster.decide("ops", "approve", made.digest) == "permission_denied"
    assert cluster.decide("ops", "propose", int(RequestKind.RIGHTS), ADD_ROLE, DAY_NS) == "permission_denied"
    seen = cluster.call("ops", RequestKind.PROPOSAL, msgpack.packb(["show"]))
    assert isinstance(seen, Ok)
    _, deciding, proposals = decode_proposals(seen.value)
    assert (list(deciding.deciding), deciding.admitted, proposals) == (sorted(DECIDING), {}, [])


def test_an_expelled_client_loses_its_session(cluster: Cluster) -> None:
    cluster.agree(RequestKind.ADMISSION, encode_admission("admit", "alice", key_of("alice"), False))
    assert cluster.register("alice", is_administrator=False)
    assert isinstance(cluster.call("alice", RequestKind.APPLICATION, encode_put(b"key", b"value")), Ok)
    assert cluster.agree(RequestKind.ADMISSION, encode_admission("expel", "alice")) == Ok(b"")
    after = cluster.call("alice", RequestKind.APPLICATION, encode_put(b"key", b"value"))
    assert after == Error(ReplyStatus.UNKNOWN_SESSION.name, "")
    assert not cluster.register("alice", is_administrator=False)


def test_a_late_approval_does_not_count(cluster: Cluster) -> None:
    made = cluster.propose("north", RequestKind.RIGHTS, ADD_ROLE, valid_ns=DAY_NS)
    cluster.now_ns += 2 * DAY_NS
    assert cluster.decide("south", "approve", made.digest) == "proposal_over"
    assert not cluster.rights.roles


def test_other_administrators_begin_without_the_approvals_that_were_given_before(cluster: Cluster) -> None:
    of_west = cluster.propose("west", RequestKind.RIGHTS, ADD_ROLE)
    of_south = cluster.propose("south", RequestKind.RIGHTS, ADD_ROLE)
    new = [[name, key_of(name)] for name in ("north", "south", "east")]
    command = encode_admission("administrators", 2, new)
    assert cluster.agree(RequestKind.ADMISSION, command) == Ok(b"")
    assert cluster.decide("north", "approve", of_west.digest) == "no_proposal"
    assert cluster.decide("north", "approve", of_south.digest) == "proposal_over"
    assert cluster.decide("east", "propose", int(RequestKind.RIGHTS), ADD_ROLE, DAY_NS)
    after = cluster.call("west", RequestKind.PROPOSAL, msgpack.packb(["show"]))
    assert after == Error(ReplyStatus.UNKNOWN_SESSION.name, "")
    assert not cluster.register("west")


def test_the_others_replace_a_lost_key(cluster: Cluster) -> None:
    new = [["north", key_of("north")], ["south", key_of("south")], ["west", key_of("west's new key")]]
    assert cluster.agree(RequestKind.ADMISSION, encode_admission("administrators", 2, new)) == Ok(b"")
    assert not cluster.register("west")
    assert cluster.register("west", key="west's new key")


@pytest.mark.parametrize(
    "command",
    [
        encode_admission("administrators", 3, [["north", key_of("north")], ["south", key_of("south")]]),
        encode_admission("administrators", 0, [["north", key_of("north")]]),
        encode_admission("administrators", True, [["north", key_of("north")]]),
        encode_admission("administrators", 2, [["north", key_of("north")], ["south", key_of("north")]]),
        encode_admission("administrators", 2, [["north", key_of("north")], ["north", key_of("south")]]),
        encode_admission("administrators", 1, [["north", b"short"]]),
        encode_admission("admit", "north", key_of("mallory"), True),
        encode_admission("admit", "alice", key_of("south"), False),
        encode_admission("admit", "", key_of("alice"), False),
        encode_admission("expel", "nobody"),
        b"\xff",
    ],
)
def test_nobody_proposes_administrators_or_clients_that_cannot_be(cluster: Cluster, command: bytes) -> None:
    assert isinstance(cluster.decide("north", "propose", int(RequestKind.ADMISSION), command, DAY_NS), str)
    assert not cluster.proposals


@pytest.mark.parametrize(
    "words",
    [
        [],
        ["approve"],
        ["propose"],
        ["propose", int(RequestKind.ADMISSION)],
        ["propose", int(RequestKind.ADMISSION), "text", DAY_NS],
        ["propose", True, b"", True],
        ["show", "all"],
        ["approve", "text"],
        ["approve", bytes(32)],
        ["propose", int(RequestKind.REGISTER), b"", DAY_NS],
        ["propose", int(RequestKind.PROPOSAL), b"", DAY_NS],
        ["propose", int(RequestKind.REVOKE), b"", DAY_NS],
        ["propose", 99, b"", DAY_NS],
        ["propose", int(RequestKind.RIGHTS), bytes(COMMAND_BYTES_MAX + 1), DAY_NS],
        ["propose", int(RequestKind.RIGHTS), ADD_ROLE, 0],
        ["propose", int(RequestKind.RIGHTS), ADD_ROLE, 31 * DAY_NS],
        ["propose", [], {}, None],
    ],
)
def test_a_hostile_administrators_nonsense_is_refused(cluster: Cluster, words: list[Any]) -> None:
    assert isinstance(cluster.decide("north", *words), str)
    assert not cluster.proposals


def test_an_admin_command_of_very_many_arrays_is_not_read_to_its_end() -> None:
    """Any client could nest half a million in a request, and each copy kept a replica busy for half a second."""
    assert decode(msgpack.packb(["propose", [[[]] * 12] * 12])) == []


def test_an_admin_command_that_no_longer_applies_leaves_its_error(cluster: Cluster) -> None:
    first, second = (cluster.propose(by, RequestKind.RIGHTS, ADD_ROLE) for by in ("north", "south"))
    for proposal in (first, second):
        cluster.decide("west", "approve", proposal.digest)
    outcomes = [decode_result(proposal.outcome) for proposal in cluster.proposals]
    assert outcomes[0] == Ok(b"")
    assert isinstance(outcomes[1], Error)
    assert outcomes[1].code == "role_exists"


def test_only_the_proposer_withdraws(cluster: Cluster) -> None:
    made = cluster.propose("north", RequestKind.RIGHTS, ADD_ROLE)
    assert cluster.decide("south", "withdraw", made.digest) == "permission_denied"
    assert isinstance(cluster.decide("north", "withdraw", made.digest), PendingCommand)
    assert cluster.decide("south", "approve", made.digest) == "proposal_over"


def test_one_administrator_fills_only_its_own_capacity(cluster: Cluster) -> None:
    commands = [encode_access_command("add-role", f"r{number}") for number in range(PER_ADMINISTRATOR_MAX + 1)]
    for command in commands[:-1]:
        cluster.propose("north", RequestKind.RIGHTS, command)
    assert cluster.decide("north", "propose", int(RequestKind.RIGHTS), commands[-1], DAY_NS) == "too_many_proposals"
    made = cluster.propose("south", RequestKind.RIGHTS, ADD_ROLE)
    assert isinstance(cluster.decide("west", "approve", made.digest), PendingCommand)
    oldest = cluster.proposals[0]
    cluster.decide("north", "withdraw", oldest.digest)
    cluster.propose("north", RequestKind.RIGHTS, commands[-1])
    assert oldest.digest not in {proposal.digest for proposal in cluster.proposals}


def test_large_proposals_need_capacity_too(cluster: Cluster) -> None:
    for number in range(2):
        cluster.propose("north", RequestKind.RIGHTS, bytes((number,)) * COMMAND_BYTES_MAX)
    assert cluster.decide("north", "propose", int(RequestKind.RIGHTS), b"", DAY_NS)  # nothing more of size 0
    assert cluster.decide("north", "propose", int(RequestKind.RIGHTS), b"x", DAY_NS) == "too_many_proposals"


def test_a_replica_that_loaded_the_state_goes_on_as_the_others(cluster: Cluster) -> None:
    """Also when some proposals have to go, of which several are equally old."""
    open_one = cluster.propose("south", RequestKind.RIGHTS, ADD_ROLE)
    for number in range(PER_ADMINISTRATOR_MAX):
        made = cluster.propose("north", RequestKind.RIGHTS, encode_access_command("add-role", f"r{number}"))
        cluster.decide("north", "withdraw", made.digest)
    other = cluster.restarted()
    for replica in (cluster, other):
        replica.propose("north", RequestKind.RIGHTS, encode_access_command("add-role", "last"))
        replica.decide("west", "approve", open_one.digest)
    assert "clerk" in other.rights.roles
    assert other.root == cluster.root


def test_a_restored_cluster_keeps_administrators_and_proposals(cluster: Cluster) -> None:
    cluster.agree(RequestKind.ADMISSION, encode_admission("admit", "alice", key_of("alice"), False))
    made = cluster.propose("north", RequestKind.RIGHTS, ADD_ROLE)
    cluster.restarted()  # takes a checkpoint
    after = Cluster(restored_blocks(blocks_at(cluster.state, cluster._execution.last_executed), now_ns=BEGIN_NS))
    after.now_ns = cluster.now_ns
    assert after.register("alice", is_administrator=False)
    assert not after.register("mallory", is_administrator=False)
    assert isinstance(after.decide("south", "approve", made.digest), PendingCommand)
    assert "clerk" in after.rights.roles


def test_the_stores_limit_changes_only_when_enough_administrators_approve(cluster: Cluster) -> None:
    before, command = cluster.state.store_bytes_max, encode_access_command("set-store-limit", 5000)
    assert isinstance(cluster.call("north", RequestKind.RIGHTS, command), Error)
    made = cluster.propose("north", RequestKind.RIGHTS, command)
    assert cluster.state.store_bytes_max == before
    cluster.decide("south", "approve", made.digest)
    assert cluster.state.store_bytes_max == 5000


def test_the_administrators_need_no_role_to_change_rights(cluster: Cluster) -> None:
    assert cluster.agree(RequestKind.RIGHTS, encode_access_command("enable")) == Ok(b"")
    assert cluster.agree(RequestKind.RIGHTS, ADD_ROLE) == Ok(b"")
    shown = cluster.call("west", RequestKind.RIGHTS, encode_access_command("show"))
    assert isinstance(shown, Ok)
    assert "clerk" in AccessControl(shown.value).roles


def test_those_who_decide_see_and_change_no_key_without_a_role(cluster: Cluster) -> None:
    cluster.agree(RequestKind.RIGHTS, encode_access_command("enable"))
    for operation in (encode_put(b"key", b"value"), encode_get(b"key")):
        assert code(cluster.call("north", RequestKind.APPLICATION, operation)) == "permission_denied"
    assert not cluster.state.may_read_all_state("north")
    assert not cluster.state.provable(stored_key(b"key"), client_name="north")


def test_a_cluster_with_one_administrator_has_no_proposals() -> None:
    cluster = Cluster(threshold=0)
    assert cluster.decide("north", "propose", int(RequestKind.RIGHTS), ADD_ROLE, DAY_NS) == "one_administrator"
    assert not cluster.proposals
    assert cluster.call("north", RequestKind.RIGHTS, ADD_ROLE) == Ok(b"")
    assert cluster.register("anybody with a certificate")


# --- the administrators change


@pytest.fixture
def ruled() -> Cluster:
    """One administrator decides, the holder of the CA's key; the next ones and a client have connected."""
    cluster = Cluster(threshold=0)
    for name in (*DECIDING, "admin"):
        assert cluster.register(name)
    assert cluster.register("alice", is_administrator=False)
    return cluster


def pairs(*names: str) -> list[list[Any]]:
    return [[name, key_of(name)] for name in names]


STAYING = [["alice", key_of("alice"), False], ["admin", key_of("admin"), True]]
APPOINTMENT = encode_admission("administrators", 2, pairs(*DECIDING), STAYING)


def test_the_ca_lets_several_administrators_decide_in_its_place(ruled: Cluster) -> None:
    ruled.register("forgotten")
    assert ruled.call("admin", RequestKind.ADMISSION, symbolic_appointment(APPOINTMENT)) == Ok(b"")
    assert isinstance(ruled.call("alice", RequestKind.APPLICATION, encode_put(b"key", b"value")), Ok)
    assert ruled.call("forgotten", RequestKind.APPLICATION, b"") == Error(ReplyStatus.UNKNOWN_SESSION.name, "")
    assert not ruled.register("mallory")
    assert code(ruled.call("admin", RequestKind.RIGHTS, ADD_ROLE)) == "needs_approval"
    assert ruled.agree(RequestKind.RIGHTS, ADD_ROLE) == Ok(b"")
    after = ruled.restarted()
    assert after.root == ruled.root
    assert after.agree(RequestKind.RIGHTS, encode_access_command("delete-role", "clerk")) == Ok(b"")
    asked = ruled.call("west", RequestKind.AUDIT, bytes(8))
    assert isinstance(asked, Ok)
    first, *_ = AuditAnswer.decode(asked.value).lines
    assert (first.by, first.change) == ("admin", APPOINTMENT)


@pytest.mark.parametrize(
    "command",
    [
        APPOINTMENT,  # which the CA did not sign
        encode_admission("administrators", 1, pairs("mallory")),
        *[
            symbolic_appointment(encode_admission(*words))
            for words in (
                ("administrators", 2, pairs(*DECIDING)),  # it says nothing of the clients
                ("administrators", 4, pairs(*DECIDING), STAYING),
                ("administrators", 0, pairs(*DECIDING), STAYING),
                ("administrators", True, pairs(*DECIDING), STAYING),
                ("administrators", 1, [], STAYING),
                ("administrators", 1, pairs("north", "north"), STAYING),
                ("administrators", 1, pairs("north", "admin"), STAYING),
                ("administrators", 1, pairs("north"), [*STAYING, *STAYING]),
                ("administrators", 1, pairs("north"), [["alice", key_of("north"), False]]),
                ("administrators", 1, pairs("north"), [["alice", key_of("alice"), 1]]),
                ("administrators", 2, pairs("north", "typo"), STAYING),  # nobody has shown this key
                ("administrators", 2, [["north", key_of("north")], ["south", key_of("west")]], STAYING),
                ("administrators", 1, pairs("alice"), []),  # who has a client's certificate
                ("admit", "mallory", key_of("mallory"), False),
                ("expel", "alice"),
            )
        ],
        symbolic_appointment(b""),
        symbolic_appointment(b"\x94" * 2000),
    ],
)
def test_the_ca_alone_decides_until_it_appoints_administrators_that_can_work(ruled: Cluster, command: bytes) -> None:
    assert code(ruled.call("admin", RequestKind.ADMISSION, command))
    assert ruled.state.records.get(SystemRecord.ADMINISTRATORS) is None
    assert ruled.call("admin", RequestKind.RIGHTS, ADD_ROLE) == Ok(b"")


def test_a_thief_of_the_cas_key_appoints_nobody_where_several_decide(cluster: Cluster) -> None:
    seize = encode_admission("administrators", 1, pairs("north"), [])
    before = cluster.state.records.get(SystemRecord.ADMINISTRATORS)
    assert code(cluster.call("north", RequestKind.ADMISSION, symbolic_appointment(seize))) == "needs_approval"
    assert cluster.decide("north", "propose", int(RequestKind.ADMISSION), seize, DAY_NS) == "bad_operation"
    assert cluster.state.records.get(SystemRecord.ADMINISTRATORS) == before


def test_the_threshold_rises_once_enough_administrators_have_shown_their_keys(cluster: Cluster) -> None:
    """From 2 of 3 to 4 of 5: north and south have signed, west has never connected, and the new ones cannot yet."""
    command = encode_admission("administrators", 4, pairs(*DECIDING, "east", "centre"))
    refused = cluster.agree(RequestKind.ADMISSION, command)
    assert code(refused) == "locked_out"
    assert cluster.register("west")
    assert code(cluster.agree(RequestKind.ADMISSION, command)) == "locked_out"
    cluster.agree(RequestKind.ADMISSION, encode_admission("admit", "east", key_of("east"), True))
    assert cluster.register("east")
    assert cluster.agree(RequestKind.ADMISSION, command) == Ok(b"")
    made = cluster.propose("east", RequestKind.RIGHTS, ADD_ROLE)
    for name in ("north", "south"):
        cluster.decide(name, "approve", made.digest)
    assert not cluster.rights.roles
    cluster.decide("west", "approve", made.digest)
    assert "clerk" in cluster.rights.roles


def test_an_administrator_vouches_for_its_own_next_key() -> None:
    """Where all are needed, nobody could take a new key otherwise: it has no session before it is admitted."""
    cluster = Cluster(threshold=3)
    new = [*pairs("north", "south"), ["west", key_of("west's new key")]]
    made = cluster.propose("west", RequestKind.ADMISSION, encode_admission("administrators", 3, new))
    cluster.decide("north", "approve", made.digest)
    done = cluster.decide("south", "approve", made.digest)
    assert isinstance(done, PendingCommand)
    assert decode_result(done.outcome) == Ok(b"")
    assert cluster.register("west", key="west's new key")


def test_a_lower_threshold_finds_no_proposal_that_waits_for_one_approval_less(cluster: Cluster) -> None:
    waiting = cluster.propose("north", RequestKind.RIGHTS, ADD_ROLE)
    assert cluster.agree(RequestKind.ADMISSION, encode_admission("administrators", 1, pairs(*DECIDING))) == Ok(b"")
    assert cluster.decide("north", "approve", waiting.digest) == "proposal_over"
    assert not cluster.rights.roles


def test_with_a_threshold_of_one_a_proposal_is_applied_at_once() -> None:
    cluster = Cluster(threshold=1)
    assert cluster.propose("north", RequestKind.RIGHTS, ADD_ROLE).outcome
    assert "clerk" in cluster.rights.roles


@pytest.mark.parametrize(
    ("name", "versions", "verdict"),
    [
        ("north", b"1.2", Upgrade.PERMITTED),
        ("north", b"99.1", Upgrade.UNKNOWN_VERSION),
        ("shop", b"1.2", Upgrade.NOT_PERMITTED),
        ("shop", b"99.1", Upgrade.UNKNOWN_VERSION),
    ],
)
def test_a_replica_helps_only_administrators_to_propose_an_upgrade_and_only_one_that_it_knows(
    cluster: Cluster, name: str, versions: bytes, verdict: Upgrade
) -> None:
    cluster.agree(RequestKind.ADMISSION, encode_admission("admit", "shop", key_of("shop"), True))
    assert cluster.register(name)
    cluster.state.known_versions = Versions(1, 2)
    proposal = msgpack.packb(["propose", int(RequestKind.UPGRADE), versions, DAY_NS])
    for kind, command in ((RequestKind.PROPOSAL, proposal), (RequestKind.UPGRADE, versions)):
        request = Request(key_of(name), cluster.sessions[name], 1, 0, kind, (command,))
        assert cluster._execution.upgrade_in(request) is verdict


def test_no_replica_helps_to_approve_an_upgrade_that_it_does_not_know_any_more(cluster: Cluster) -> None:
    """Replicas had gone back to the old code, and the approval stopped all of them at once."""
    cluster.state.known_versions = Versions(1, 2)
    proposal = cluster.propose("north", RequestKind.UPGRADE, b"1.2")
    assert cluster.register("south")
    approval = encode_decision("approve", proposal.digest)
    request = Request(key_of("south"), cluster.sessions["south"], 1, 0, RequestKind.PROPOSAL, (approval,))
    assert cluster._execution.upgrade_in(request) is Upgrade.PERMITTED
    cluster.state.known_versions = FIRST
    assert cluster._execution.upgrade_in(request) is Upgrade.UNKNOWN_VERSION


def test_an_upgrade_without_a_session_is_not_permitted_and_other_requests_get_no_verdict(cluster: Cluster) -> None:
    cluster.state.known_versions = Versions(1, 2)
    upgrade, other = (
        Request(key_of("north"), 7, 1, 0, kind, (b"1.2",)) for kind in (RequestKind.UPGRADE, RequestKind.APPLICATION)
    )
    assert cluster._execution.upgrade_in(upgrade) is Upgrade.NOT_PERMITTED
    assert cluster._execution.upgrade_in(other) is None


def test_an_admin_command_that_only_some_replicas_can_decode_is_refused_alike_by_all(cluster: Cluster) -> None:
    """How deep an array may be nested depends on whether msgpack has its C part, and the answer is in the state."""
    deep = msgpack.packb(["administrators", 1, []])[:-1] + b"\x91" * 1005 + b"\x90"
    refused = [
        cluster.call("north", RequestKind.PROPOSAL, msgpack.packb(["propose", 7, command, 1]))
        for command in (deep, b"")
    ]
    assert refused[0] == refused[1]


def test_the_audit_trail_names_those_who_approved(cluster: Cluster) -> None:
    cluster.agree(RequestKind.RIGHTS, ADD_ROLE)
    cluster.agree(RequestKind.ADMISSION, encode_admission("admit", "alice", key_of("alice"), False))
    asked = cluster.call("west", RequestKind.AUDIT, bytes(8))
    assert isinstance(asked, Ok)
    lines = AuditAnswer.decode(asked.value).lines
    assert [(line.by, line.approved_by, line.change) for line in lines] == [
        ("north", ("south",), ADD_ROLE),
        ("north", ("south",), encode_admission("admit", "alice", key_of("alice"), False)),
    ]
