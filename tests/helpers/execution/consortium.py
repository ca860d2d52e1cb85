"""Members with real keys, and the execution of their cluster without ordering: each request is a batch."""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from datetime import UTC, datetime
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

import msgpack.fallback
from cryptography import x509

from bft.common.codec.signer import KeySigner
from bft.common.config import ClusterConfig
from bft.common.config.addresses import Address
from bft.common.config.cards import Card, CardReplica
from bft.common.config.members import Member
from bft.common.proofs.audit import AuditAnswer
from bft.common.proofs.changes import MemberChange, approved_change
from bft.common.proofs.member_keys import CertifiedMemberKeys
from bft.consensus.ports import BatchOutcomes
from bft.execution.executor import BatchExecutor
from bft.execution.replicated_state import ReplicatedState
from bft.governance.pending_commands import CommandKind, PendingCommand, encode_decision, rejection_of
from bft.governance.policy import Policy, Rule
from bft.governance.roll_call import ready_statement
from bft.governance.versions import Versions
from bft.kv import KeyValue
from bft.protocol.contract.results import NotOk, Ok, decode_result
from bft.protocol.messages import Authenticated, Batch, Evidence, Outcome, ReplyStatus, Request, RequestKind
from bft.protocol.parameters import SECOND, Parameters
from bft.protocol.rules.versions import NEWEST
from bft.service import StateMachine
from bft.state.system_records import SEQ, SystemRecord
from bft_crypto.ca import CertificateAuthority
from bft_crypto.certificates import Certificate, Role, der_of_pem
from bft_crypto.digests import sha256
from bft_crypto.keys import PrivateKey
from bft_crypto.names import OWNER, member_of, prefix_of
from bft_crypto.signatures import Domain, MemberStatement, sign
from tests.helpers.execution.checkpoints import blocks_at, restored_blocks

DAY_NS = 86_400 * SECOND
FOUR = ("north", "south", "east", "west")


@cache
def key_of(label: str) -> PrivateKey:
    return PrivateKey(sha256(label.encode()))


@cache
def _directory() -> TemporaryDirectory[str]:
    return TemporaryDirectory()


def authority(member: str, generation: int = 0) -> CertificateAuthority:
    return _authority(member, generation)


@cache
def _authority(member: str, generation: int) -> CertificateAuthority:
    return CertificateAuthority.create(Path(_directory().name, f"{member}.{generation}"), member)


def certificate(name: str, generation: int = 0) -> bytes:
    """`admin` and `north/admin` get admin certificates, and `expired` gets an expired certificate."""
    return _certificate(name, generation)


@cache
def _certificate(name: str, generation: int) -> bytes:
    short = name.rpartition("/")[2]
    role, days = Role.ADMIN if short == "admin" else Role.CLIENT, 1 if short == "expired" else 800
    return der_of_pem(authority(member_of(name), generation).issue_client(short, key_of(name).public, role, days=days))


def serial_of(name: str) -> int:
    return Certificate.from_der(certificate(name)).serial


def revocations(member: str, number: int, serials: Iterable[int], generation: int = 0) -> bytes:
    """Return an arbitrary revocation list, signed with the CA's key."""
    now = datetime.now(UTC)
    entries = [x509.RevokedCertificateBuilder().serial_number(each).revocation_date(now).build() for each in serials]
    return authority(member, generation)._sign_revocations(number, entries, now)


def offer(member: str, label: str, host: str | None = None) -> CardReplica:
    """The replica with the key `key_of(label)`, and the proof that the member holds the key."""
    return CardReplica.new(key_of(label), member, *[Address(host or label, port) for port in (1, 2, 3)])


def card(
    member: str, *replicas: str | CardReplica, generations: Sequence[int] = (0,), administrator: str | None = None
) -> Card:
    """The administrator's key is `key_of(member)`, unless `administrator` is another label."""
    key = key_of(administrator or member)
    facts = Member(member, key.public.raw, tuple([authority(member, each).public for each in generations]))
    offered = [offer(member, each) if isinstance(each, str) else each for each in replicas]
    return Card.signed(facts, offered, key, made_ns=1)


# The id of a cluster from `founded` is not the hash of its file, and its replicas share a host.
RESTORE = ("restore", "--trust-edited", "--anyway")


@cache
def founded(*operators: str, threshold: int = 1) -> ClusterConfig:
    """A cluster whose replica i has the key `key_of(f"r{i}")`, and is run by the member `operators[i]`."""
    return ClusterConfig(
        cluster="trade",
        epoch=0,
        service="bft.kv:KeyValue",
        members=tuple([card(name).member for name in sorted(set(operators))]),
        replicas=tuple([offer(name, f"r{i}").entry(i, name) for i, name in enumerate(operators)]),
        parameters=Parameters(n=len(operators), checkpoint_interval=8, window=16),
        threshold=threshold,
        versions=Versions(NEWEST, 1),
    )


def approval(key: str, proposal: PendingCommand, domain: Domain) -> bytes:
    return sign(key_of(key), domain, MemberStatement.APPROVAL, proposal.digest)


def withdrawal(key: str, proposal: PendingCommand, domain: Domain) -> bytes:
    return sign(key_of(key), domain, MemberStatement.APPROVAL, rejection_of(proposal.digest))


def approved(command: bytes, domain: Domain, *members: str, kind: CommandKind = CommandKind.MEMBERS) -> PendingCommand:
    """A proposal with the approvals of the members."""
    proposal = PendingCommand(members[0], 1, 2, kind, command)
    proposal.approvals.update({member: approval(member, proposal, domain) for member in members})
    return proposal


def code(result: Ok | NotOk | PendingCommand) -> str:
    """The code of an error, or of a proposal's outcome; "" for success, and "open" for a proposal without outcome."""
    if isinstance(result, PendingCommand):
        return code(decode_result(result.outcome)) if result.outcome else "open"
    return "" if isinstance(result, Ok) else result.code


class GovernedCluster:
    """By default, the members are `FOUR` and the threshold is three. Clients register automatically."""

    def __init__(self, config: ClusterConfig | None = None, service: Callable[[], StateMachine] = KeyValue) -> None:
        self.config = config or founded(*FOUR, threshold=3)
        self._service = service
        self.executor = self._executor(ReplicatedState(service()))
        self.twin: BatchExecutor | None = None
        self.now_ns = int(datetime.now(UTC).timestamp()) * SECOND + 2 * DAY_NS
        self.sessions: dict[str, int] = {}
        self._numbers: Counter[str] = Counter()

    @classmethod
    def of_one(cls, service: Callable[[], StateMachine] = KeyValue) -> GovernedCluster:
        """The cluster of a single organisation."""
        return cls(founded(*[OWNER] * 4), service)

    def _executor(self, state: ReplicatedState) -> BatchExecutor:
        return BatchExecutor(self.config.parameters, CertifiedMemberKeys(self.config), state)

    @property
    def state(self) -> ReplicatedState:
        return self.executor.state

    # --- requests

    def execute(self, *requests: Authenticated[Request], evidence: tuple[Evidence, ...] = ()) -> BatchOutcomes:
        self.now_ns += 1
        batch = Batch(self.now_ns, requests, evidence, self.now_ns)
        executed = self.executor.execute(batch)
        if self.twin is not None:
            with patch.multiple(msgpack, unpackb=msgpack.fallback.unpackb, Packer=msgpack.fallback.Packer):
                assert self.twin.execute(batch) == executed
        return executed

    def register(self, name: str, der: bytes | None = None) -> bool:
        request = Request(key_of(name).public.raw, 0, self.now_ns, 0, RequestKind.REGISTER, (der or certificate(name),))
        (outcome,) = self.execute(KeySigner(key_of(name), self.config.domain).sign(request)).outcomes
        is_open = outcome.status is ReplyStatus.EXECUTED
        self.sessions[name], self._numbers[name] = int.from_bytes(outcome.results[0]) if is_open else 7, 0
        return is_open

    def request(self, name: str, *operations: bytes, kind: RequestKind) -> Authenticated[Request]:
        if name not in self.sessions:
            self.register(name)
        self._numbers[name] += 1
        number, key = self._numbers[name], key_of(name)
        request = Request(key.public.raw, self.sessions[name], number, max(0, number - 16), kind, operations)
        return KeySigner(key, self.config.domain).sign(request)

    def order(self, name: str, *operations: bytes, kind: RequestKind = RequestKind.APPLICATION) -> Outcome:
        (outcome,) = self.execute(self.request(name, *operations, kind=kind)).outcomes
        return outcome

    def call(self, name: str, *operations: bytes, kind: RequestKind = RequestKind.APPLICATION) -> Ok | NotOk:
        """The last result, or the status of a request that was not executed."""
        outcome = self.order(name, *operations, kind=kind)
        return decode_result(outcome.results[-1]) if outcome.results else NotOk(outcome.status.name, "")

    def trail(self, after: int = 0) -> AuditAnswer:
        told = self.call(f"{prefix_of(self.config.members[0].name)}admin", after.to_bytes(8), kind=RequestKind.AUDIT)
        assert isinstance(told, Ok), told
        return AuditAnswer.decode(told.value)

    # --- proposals

    def decide(self, member: str, *words: str | bytes | int) -> PendingCommand | NotOk:
        result = self.call(f"{prefix_of(member)}admin", encode_decision(*words), kind=RequestKind.PROPOSAL)
        return PendingCommand.decode(result.value) if isinstance(result, Ok) else result

    def draft(self, member: str, kind: CommandKind, command: bytes) -> PendingCommand:
        """A proposal that is open for a day."""
        return PendingCommand(member, self.now_ns, self.now_ns + DAY_NS, kind, command)

    def proposing(self, draft: PendingCommand, key: str | None = None) -> tuple[str | bytes | int, ...]:
        """Return the arguments of the request that proposes the draft."""
        return draft.proposing(approval(key or draft.proposer, draft, self.config.domain))

    def submit(self, draft: PendingCommand, key: str | None = None) -> PendingCommand | NotOk:
        return self.decide(draft.proposer, *self.proposing(draft, key))

    def propose(self, member: str, kind: CommandKind, command: bytes) -> PendingCommand:
        proposal = self.submit(self.draft(member, kind, command))
        assert isinstance(proposal, PendingCommand), proposal
        return proposal

    def approve(self, member: str, proposal: PendingCommand, key: str | None = None) -> PendingCommand | NotOk:
        return self.decide(member, "approve", proposal.digest, approval(key or member, proposal, self.config.domain))

    def withdraw(self, member: str, proposal: PendingCommand, key: str | None = None) -> PendingCommand | NotOk:
        return self.decide(member, "reject", proposal.digest, withdrawal(key or member, proposal, self.config.domain))

    def agree(self, kind: CommandKind, command: bytes, *, by: str = "") -> PendingCommand | NotOk:
        """Propose and approve until the threshold is reached: first `by`, then the others in order of name."""
        names = sorted([member.name for member in self.config.members], key=lambda name: name != by)
        first, *others = names[: self.config.threshold]
        proposal = self.submit(self.draft(first, kind, command))
        for member in others:
            if isinstance(proposal, PendingCommand):
                proposal = self.approve(member, proposal)
        return self.all_ready(proposal)

    def ready(self, proposal: PendingCommand, *keys: str, wall_ns: int | None = None) -> PendingCommand:
        """The replicas with these keys answer the roll call, in one batch."""
        said = [
            (key_of(key), ready_statement(key_of(key).public.raw, proposal.digest, wall_ns or self.now_ns))
            for key in keys
        ]
        self.execute(*[KeySigner(key, self.config.domain).sign(statement) for key, statement in said])
        return self.executor.admin_commands.proposals.find(proposal.digest)

    def all_ready(self, proposal: PendingCommand | NotOk) -> PendingCommand | NotOk:
        """The proposal after the founding replicas have answered its roll call, if it has one."""
        if isinstance(proposal, NotOk) or proposal.roll_call is None:
            return proposal
        return self.ready(proposal, *[f"r{number}" for number in range(8)])

    def policy_change(self, *added: Rule, removed: Sequence[Rule] = ()) -> bytes:
        policy = self.state.in_force.policy
        return policy.change_to(Policy([*(rule for rule in policy.rules if rule not in removed), *added])).encode()

    def change_policy(self, *added: Rule, removed: Sequence[Rule] = ()) -> None:
        assert code(self.agree(CommandKind.POLICY, self.policy_change(*added, removed=removed))) == ""

    def change_members(self, change: MemberChange, *, by: str = "") -> None:
        """Agree on the change and continue in the next epoch."""
        assert code(self.agree(CommandKind.MEMBERS, change.encode(), by=by)) == ""
        self.next_epoch()

    # --- other replicas and epochs

    def next_epoch(self) -> None:
        """The replica keeps its state, and the twin gets the state by a transfer."""
        end = self.executor.epoch_end
        assert end is not None
        while self.executor.last_executed < end:
            self.execute()
        root, record = self.executor.checkpoint(), self.state.records.get(SystemRecord.NEXT_EPOCH) or b""
        self.config = approved_change(record[SEQ.size :], self.config).apply(self.config, seq=end, root=root)
        self.twin = self._loaded(end, blocks_at(self.state, end))
        self.executor = self._executor(self.state)
        self.executor.adopt(end)

    def take_in(self) -> None:
        """A twin loads a checkpoint, runs without msgpack's C extension, and has to give the same results from now on.

        An earlier twin has to have reached the same root.
        """
        root, seq = self.executor.checkpoint(), self.executor.last_executed
        assert self.twin is None or self.twin.checkpoint() == root
        self.twin = self._loaded(seq, blocks_at(self.state, seq))

    def restart(self, *, from_backup: bool = False) -> None:
        """Continue with a replica that has only the blocks of a checkpoint."""
        self.executor.checkpoint()
        seq = self.executor.last_executed
        blocks = blocks_at(self.state, seq)
        if from_backup:
            seq, blocks = 0, restored_blocks(blocks, now_ns=self.now_ns)
            self.sessions.clear()
        self.executor, self.twin = self._loaded(seq, blocks), None

    def _loaded(self, seq: int, blocks: list[bytes]) -> BatchExecutor:
        state = ReplicatedState(self._service())
        state.release.known_versions = self.state.release.known_versions
        state.checkpoints.restore(seq, blocks)
        executor = self._executor(state)
        executor.adopt(seq)
        return executor
