"""Executes fixed batches without a cluster, and without anything that differs from run to run."""

from bft.common.codec.signer import KeySigner
from bft.errors import ApplicationError
from bft.execution.executor import BatchExecutor
from bft.execution.replicated_state import ReplicatedState
from bft.governance.pending_commands import CommandKind, PendingCommand, encode_decision
from bft.governance.policy import Policy, Rule
from bft.governance.ports import CertifiedClient, RevokedCertificates
from bft.governance.versions import Versions
from bft.protocol.messages import Batch, ClientKey, Digest, Evidence, Outcome, Request, RequestKind
from bft.protocol.parameters import SECOND, Parameters
from bft.service import StateMachine
from bft_crypto.cutoffs import UNKNOWN, Validity
from bft_crypto.digests import sha256
from bft_crypto.keys import PrivateKey
from bft_crypto.names import member_of
from bft_crypto.signatures import Domain

DOMAIN = Domain("recorded", 0)
START_NS = 1_800_000_000 * SECOND
NAMES = ("admin", "ada", "bob", "eve", "north/admin")
KEYS = {name: PrivateKey(name.encode().ljust(32)) for name in (*NAMES, "north/ada")}
REPLICA = KeySigner(PrivateKey(b"replica".ljust(32)), DOMAIN)
CHECKPOINT_INTERVAL = 8


class Authority:
    """The members `owner` and `north`, who both approve.  A certificate is a name, a serial number and any times."""

    threshold = 2
    member_count = 3

    def admit(self, certificate: bytes, *, client: ClientKey, time_ns: int) -> CertifiedClient | None:
        if not certificate:
            return None
        name, serial, *times = certificate.decode().split()
        validity = Validity(*map(int, times)) if times else UNKNOWN
        return CertifiedClient(name, member_of(name).encode(), int(serial), name.endswith("admin"), validity)

    def has_authority(self, authority: bytes) -> bool:
        return True

    def revoked(self, encoded: bytes, member: str) -> RevokedCertificates | None:
        if not encoded.startswith(b"revoked"):
            return None
        _, number, *serials = encoded.split()
        return RevokedCertificates(member.encode(), int(number), frozenset(map(int, serials)))

    def is_approval(self, member: str, digest: Digest, signature: bytes) -> bool:
        return signature == member.encode()

    @property
    def replicas(self) -> tuple[tuple[bytes, ...], int]:
        return self.next_replicas(b"")

    def next_replicas(self, command: bytes) -> tuple[tuple[bytes, ...], int]:
        return (KEYS["ada"].public.raw, KEYS["bob"].public.raw), 2

    def offered_keys(self, command: bytes) -> tuple[str, list[bytes]]:
        return "", []

    def offered_list(self, command: bytes, encoded: bytes) -> RevokedCertificates | None:
        return self.revoked(encoded, "east")

    def change_error(self, command: bytes, proposer: str) -> ApplicationError | None:
        return None if command else ApplicationError("bad_change", "no change")


class Script:
    """Executes one batch after the other, by `version` of bft's rules."""

    def __init__(self, service: StateMachine, version: int, release: str = "") -> None:
        self.state = ReplicatedState(service)
        self.state.set_initial_versions(Versions(version, 1), release)
        limits = Parameters(
            n=4,
            checkpoint_interval=CHECKPOINT_INTERVAL,
            window=16,
            session_window=16,
            sessions_max=7,
            sessions_per_client_max=2,
            result_bytes_max=128 << 10,
            batch_cost_max=1 << 20,
            session_reply_bytes_max=16 << 10,
        )
        self.execution = BatchExecutor(limits, Authority(), self.state)
        self.now_ns = START_NS
        self.sessions: dict[str, int] = {}
        self.numbers = dict.fromkeys(KEYS, 0)
        self.outcomes: tuple[Outcome, ...] = ()  # of the last batch
        self.surplus = 0  # likewise: the cost of its requests beyond what they declared

    def register(self, name: str, serial: int = 1, certificate: bytes | None = None) -> Request:
        self.numbers[name] = 0
        self.now_ns += 1
        encoded = f"{name} {serial}".encode() if certificate is None else certificate
        return Request(KEYS[name].public.raw, 0, self.now_ns, 0, RequestKind.REGISTER, (encoded,))

    def call(
        self, name: str, *operations: bytes, kind: RequestKind = RequestKind.APPLICATION, skip: int = 0
    ) -> Request:
        self.numbers[name] += 1 + skip
        number = self.numbers[name]
        return Request(
            KEYS[name].public.raw, self.sessions.get(name, 7), number, max(0, number - skip - 4), kind, operations
        )

    def decide(self, name: str, *words: str | bytes | int) -> Request:
        return self.call(name, encode_decision(*words), kind=RequestKind.PROPOSAL)

    def proposal(self, kind: CommandKind, command: bytes) -> tuple[Request, Digest]:
        """A proposal of `owner`, and its digest."""
        self.now_ns += 1
        since_ns, until_ns = self.now_ns, self.now_ns + 60 * SECOND
        digest = PendingCommand("owner", since_ns, until_ns, kind, command).digest
        return self.decide("admin", "propose", kind, command, since_ns, until_ns, b"", b"", b"owner"), digest

    def agreed(self, kind: CommandKind, command: bytes) -> tuple[Request, Request]:
        request, digest = self.proposal(kind, command)
        return request, self.decide("north/admin", "approve", digest, b"north")

    def policy(self, *rules: Rule) -> tuple[Request, Request]:
        return self.agreed(CommandKind.POLICY, self.state.in_force.policy.change_to(Policy(rules)).encode())

    def batch(self, subject: str, *requests: Request, wait_s: float = 0.01, evidence: tuple[Evidence, ...] = ()) -> str:
        """Execute a batch, and return its line: the subject, the state's root, and a hash of the outcomes."""
        self.now_ns += int(wait_s * SECOND)
        signers = {key.public.raw: KeySigner(key, DOMAIN) for key in KEYS.values()}
        signed = tuple([signers[request.client].sign(request) for request in requests])
        batch = Batch(self.now_ns, signed, evidence, self.now_ns - 5)
        seq = self.execution.last_executed + 1
        executed = self.execution.execute(batch)
        outcomes = executed.outcomes
        self.outcomes = tuple([executed.answers.get((o.client, o.session, o.number)) or o for o in outcomes])
        self.surplus = sum([surplus for _, surplus in executed.surpluses])
        for name, key in KEYS.items():
            for outcome in outcomes:
                if outcome.client == key.public.raw and outcome.session == 0 and outcome.status == 0:
                    self.sessions[name] = int.from_bytes(outcome.results[0], "big")
        if seq % CHECKPOINT_INTERVAL == 0:
            self.execution.checkpoint()
        told = sha256(b"".join([outcome.leaf for outcome in self.outcomes])).hex()[:16]
        return f"{seq} {subject}: {self.execution.root().hex()[:16]} {told}"
