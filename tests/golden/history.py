"""The fixed input of the golden files: a consortium of two, and a history that leaves every kind of system record.

Every released file depends on this input, so the input never changes.  A new example brings an input of its own.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

from bft import kv
from bft.common.codec.signer import KeySigner
from bft.common.config import Address, ClusterConfig, Member
from bft.common.config.cards import Card, CardReplica
from bft.common.proofs.changes import MemberChange
from bft.common.proofs.member_keys import CertifiedMemberKeys
from bft.execution.executor import BatchExecutor
from bft.execution.replicated_state import ReplicatedState
from bft.governance.pending_commands import CommandKind, PendingCommand, encode_decision, rejection_of
from bft.governance.policy import Policy
from bft.governance.versions import Versions
from bft.ops.founding import new_cluster
from bft.protocol import messages as m
from bft.protocol.messages import RequestKind
from bft.protocol.parameters import SECOND, Parameters
from bft.service import Context, ReadContext
from bft.state.snapshot import Snapshot
from bft_crypto import ca
from bft_crypto.certificates import Certificate, Role, der_of_pem, read_authority
from bft_crypto.keys import PrivateKey
from bft_crypto.signatures import MemberStatement, sign
from tests.golden.files import GOLDEN, key_of

CERTIFICATES = GOLDEN / "certificates"  # files, because a CA draws serial numbers and reads the clock
CLIENTS = {"north": ("admin", "ada", "eve"), "south": ("admin",)}
FOR_EVER_DAYS = 2_500_000
START_NS = 1_800_000_000 * SECOND
LONG = b"long " * 100  # is a record of its own
LONG_KEY = b"k" * 513  # is counted
POLICY = Policy(
    [
        ("access-control",),
        ("store-limit", 64 << 10),
        ("role", "clerk"),
        ("permit", "clerk", "readwrite", b"order/", b"order0"),
        ("permit", "clerk", "read", b"price", b"price\0"),
        ("permit", "clerk", "write", b"\xff*", None),
        ("grant", "north/*", "clerk"),
        ("grant", "north/ada", "root"),
        ("quota", b"order/", 1 << 20, 500),
    ]
)


@contextmanager
def valid_since_2020() -> Iterator[None]:
    """So that a test accepts the certificates on a machine whose clock is behind the recording machine's."""
    with patch.object(ca, "BACKDATE", datetime.now(UTC) - datetime(2020, 1, 1, tzinfo=UTC)):
        yield


def make_certificates() -> None:
    """Those of the CAs and the clients, and a list that revokes north/eve."""
    CERTIFICATES.mkdir()
    for member, names in CLIENTS.items():
        with TemporaryDirectory() as directory, valid_since_2020():
            with patch.object(PrivateKey, "generate", return_value=key_of(f"CA of {member}")):
                authority = ca.CertificateAuthority.create(Path(directory), member)
            (CERTIFICATES / f"{member}.crt").write_bytes(authority.pem)
            for name in names:
                role, key = Role.ADMIN if name == "admin" else Role.CLIENT, key_of(f"{member}/{name}")
                pem = authority.issue_client(name, key.public, role, days=FOR_EVER_DAYS)
                (CERTIFICATES / f"{member}-{name}.crt").write_bytes(pem)
                if name == "eve":
                    (CERTIFICATES / "north.crl").write_bytes(authority.revoke([Certificate.from_pem(pem).serial]).der)


def certificate_of(name: str) -> bytes:
    return der_of_pem((CERTIFICATES / f"{name.replace('/', '-')}.crt").read_bytes())


def card_of(member: str, *replicas: int) -> Card:
    """Replica i has the key `key_of(f"replica {i}")`."""
    offers = [
        CardReplica.new(key_of(f"replica {i}"), member, *[Address(f"r{i}.example", port) for port in (1, 2, 3)])
        for i in replicas
    ]
    facts = Member(member, key_of(member).public.raw, (read_authority(certificate_of(member)),))
    return Card.signed(facts, offers, key_of(member), made_ns=START_NS)


class Announcing(kv.KeyValue):
    """The key-value service emits no events."""

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        if operation != b"announce":
            return super().apply(ctx, operation)
        ctx.emit(b"topic", b"data")
        return b""

    def may_subscribe(self, ctx: ReadContext, topic_prefix: bytes) -> bool:
        return True


def executor_of(config: ClusterConfig) -> BatchExecutor:
    state = ReplicatedState(Announcing())
    state.release.known_versions = Versions(3, 2)
    state.set_initial_versions(Versions(3, 1))
    return BatchExecutor(config.parameters, CertifiedMemberKeys(config), state)


class History:
    """Each request is a batch.  The history ends with the last checkpoint of epoch 0."""

    def __init__(self) -> None:
        self.cards = card_of("north", 0, 1), card_of("south", 2, 3)
        self.change = MemberChange(1, view=1, card=card_of("south", 2, 4))
        self.config = self._found()
        self.executor = executor_of(self.config)
        self.last: dict[RequestKind, tuple[m.Authenticated[m.Request], m.Outcome]] = {}
        self.commands: dict[CommandKind, bytes] = {}
        self.decisions: dict[str, tuple[Any, ...]] = {}  # the last words that begin with each verb
        self.evidence = m.Evidence(*[self.sign(m.Commit(0, 3, bytes([digest]) * 32, 2)) for digest in (1, 2)])
        self._now_ns = START_NS
        self._sessions: dict[str, int] = {}
        self._numbers: Counter[str] = Counter()

        for name in ("north/admin", "south/admin", "north/eve", "north/ada", "north/ada", "north/ada"):
            self._register(name)
        self._govern()
        self._write()
        self._agree(CommandKind.UPGRADE, b"3.2")
        self._answer_roll_call(self._agree(CommandKind.MEMBERS, self.change.encode(), by=("south", "north")))
        self._call("north/admin", bytes(8), kind=RequestKind.AUDIT)
        self._call("north/ada", kv.encode_get(b"greeting"), kind=RequestKind.QUERY)
        self._call("north/ada", b"", kind=RequestKind.NO_OP)
        while self.executor.last_executed % self.config.parameters.checkpoint_interval:
            self._execute()
        seq, root = self.executor.last_executed, self.executor.checkpoint()
        self.certificate = m.CheckpointCertificate(tuple([self.sign(m.Checkpoint(seq, root, i)) for i in range(3)]))

    @property
    def snapshot(self) -> Snapshot:
        snapshot = self.executor.state.checkpoints.snapshot_at(self.certificate.seq)
        assert snapshot is not None
        return snapshot

    def sign(self, statement: Any) -> m.Authenticated[Any]:
        """As the replica of epoch 0 that the statement names."""
        return KeySigner(key_of(f"replica {statement.replica}"), self.config.domain).sign(statement)

    def _found(self) -> ClusterConfig:
        """As from a backup, because otherwise cluster.toml has neither options nor parameters."""
        parameters = Parameters(n=4, checkpoint_interval=64, sessions_per_client_max=2, request_timeout_ns=3 * SECOND)
        genesis = new_cluster.Genesis(bytes(32), (), {"history_seconds": 3600}, parameters)
        return new_cluster.configuration(self.cards, new_cluster.Terms(name="trade", genesis=genesis))

    def _govern(self) -> None:
        self.commands[CommandKind.REVOKE] = (CERTIFICATES / "north.crl").read_bytes()
        self._call("north/admin", self.commands[CommandKind.REVOKE], kind=RequestKind.REVOKE)
        self._agree(CommandKind.POLICY, Policy().change_to(POLICY).encode())
        self._agree(CommandKind.SETTINGS, b"leases_per_tenant=500 request_timeout_ms=4000")
        self._call("north/ada", b"", kind=RequestKind.SETTINGS)
        withdrawn = self._agree(CommandKind.UPGRADE, b"3.2", by=("north",))
        self._decide("north", "reject", withdrawn, self.approval("north", rejection_of(withdrawn)))
        self._decide("north", "show", withdrawn)
        self._decide("north", "list")
        self._call("north/ada", b"", kind=RequestKind.POLICY)
        self._call("north/ada", b"", kind=RequestKind.OFFSET)
        self._execute(evidence=(self.evidence,))

    def _write(self) -> None:
        for operation in (
            b"announce",
            *[kv.encode_put(b"greeting", value) for value in (b"hi", b"hello")],
            kv.encode_put(b"long", LONG),
            kv.encode_put(LONG_KEY, b""),
            kv.encode_put(b"gone", b""),
            kv.encode_delete(b"gone"),
            kv.encode_put(b"expires", b"", ttl=60),
            kv.encode_lease_grant(7, 60),
            kv.encode_put(b"leased", b"", lease=7),
            kv.encode_put(b"order/1", b"tea"),
            kv.encode_put(b"too large", bytes(64 << 10)),
            kv.encode_get(b"greeting"),
        ):
            self._call("north/ada", operation)

    def _execute(self, *requests: m.Authenticated[m.Request], evidence: tuple[m.Evidence, ...] = ()) -> None:
        self._now_ns += 1000
        executed = self.executor.execute(m.Batch(self._now_ns, requests, evidence, self._now_ns - 5))
        for request, outcome in zip(requests, executed.outcomes, strict=True):
            self.last[request.message.kind] = request, outcome

    def _send(self, name: str, session: int, number: int, kind: RequestKind, operation: bytes) -> None:
        request = m.Request(key_of(name).public.raw, session, number, session and number - 1, kind, (operation,))
        self._execute(KeySigner(key_of(name), self.config.domain).sign(request))

    def _register(self, name: str) -> None:
        self._send(name, 0, self._now_ns, RequestKind.REGISTER, certificate_of(name))
        self._sessions[name] = int.from_bytes(self.last[RequestKind.REGISTER][1].results[0])

    def _call(self, name: str, operation: bytes, kind: RequestKind = RequestKind.APPLICATION) -> None:
        self._numbers[name] += 1
        self._send(name, self._sessions[name], self._numbers[name], kind, operation)

    def _decide(self, member: str, verb: str, *words: bytes | int) -> None:
        self.decisions[verb] = verb, *words
        self._call(f"{member}/admin", encode_decision(verb, *words), RequestKind.PROPOSAL)

    def approval(self, member: str, digest: bytes) -> bytes:
        return sign(key_of(member), self.config.domain, MemberStatement.APPROVAL, digest)

    def _answer_roll_call(self, digest: bytes) -> None:
        for number in range(len(self.config.replicas) + 1):
            self._send(f"replica {number}", 0, self._now_ns, RequestKind.READY, digest)

    def _agree(self, kind: CommandKind, command: bytes, by: tuple[str, ...] = ("north", "south")) -> bytes:
        """The first member proposes, and the others approve; returns the proposal's digest."""
        self.commands[kind] = command
        times = self._now_ns, self._now_ns + 60 * SECOND
        digest = PendingCommand(by[0], *times, kind, command).digest
        self._decide(by[0], "propose", int(kind), command, *times, b"", b"", self.approval(by[0], digest))
        for member in by[1:]:
            self._decide(member, "approve", digest, self.approval(member, digest))
        return digest


history = cache(History)
