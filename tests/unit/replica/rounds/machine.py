"""The rounds of one replica, with a clock, a disk and connections that the test drives by hand."""

from collections.abc import Callable, Sequence
from typing import Any

from bft.common.codec import (
    WIRE_VERSIONS,
    Begin,
    Examine,
    FrameMessage,
    QueryAnswer,
    Replies,
    WatchAnswer,
    encode_frame,
)
from bft.common.net.remote import Remote
from bft.consensus.effects import Effect, Record
from bft.consensus.events import Event, Start
from bft.consensus.replica import Replica
from bft.consensus.scheduling.disk_guard import DiskUse
from bft.execution.executor import BatchExecutor
from bft.governance.pending_commands import PendingCommand
from bft.governance.roll_call import ready_statement
from bft.kv import KeyValue
from bft.protocol.messages import (
    Authenticated,
    Batch,
    CheckpointCertificate,
    Commit,
    Prepare,
    PrePrepare,
    Proposal,
    Request,
    RequestKind,
    Seq,
)
from bft.protocol.parameters import SECOND, Parameters
from bft.replica.rounds.accounts import Account
from bft.replica.rounds.ports import Ports
from bft.replica.rounds.rounds import Rounds
from bft.service import StateMachine
from bft.sim.machine.journal import MemoryJournal, journal_ports
from bft.sim.scheduler import WALL_EPOCH_NS
from bft.sim.signatures.symbolic import (
    Registry,
    Sealed,
    SymbolicMemberKeys,
    SymbolicSigner,
    symbolic_authority,
    symbolic_certificate,
    symbolic_replica,
)
from bft_crypto.certificates import Role, Subject
from bft_crypto.digests import sha256
from bft_crypto.names import OWNER
from tests.helpers.execution.altered_reads import AlteredReads

_BEGINS_NS = 100 * SECOND


class Pipe:
    """A fake `Transport`. Each `read` returns one piece of input that the test has queued."""

    def __init__(self, machine: Machine, remote: Remote, dialled: int | None = None) -> None:
        self._machine = machine
        self.remote, self.dialled = remote, dialled
        self.host = "192.0.2.1"
        self.wire_version = max(WIRE_VERSIONS)
        self.pieces: list[tuple[list[Sealed], int, int]] = []  # (frames, partial frame's length, time to read)
        self.unfinished_bytes = 0
        self.is_stuck = False  # the other end reads nothing
        self.reason: str | None = None  # why the connection was closed
        self.sent: list[Any] = []
        self._unsent: list[Any] = []

    @property
    def is_readable(self) -> bool:
        return bool(self.pieces) and self.reason is None

    @property
    def unsent_bytes(self) -> int:
        return sum(map(len, self._unsent))

    def read(self) -> list[tuple[int, bytes]]:
        frames, self.unfinished_bytes, took_ns = self.pieces.pop(0)
        self._machine.work(took_ns)
        return [(frame.kind, frame) for frame in frames]

    def send(self, frame: bytes) -> None:
        self._unsent.append(frame)

    def flush(self) -> None:
        if not self.is_stuck:
            self.sent += [frame.message for frame in self._unsent]
            self._unsent.clear()

    def close(self, reason: str = "") -> None:
        self.flush()
        self.reason = reason

    # --- the other end

    def say(self, *messages: FrameMessage, unfinished: int = 0, takes_ns: int = 0) -> None:
        """Queue a piece of input that completes these messages."""
        was_readable = self.is_readable
        self.pieces.append(([seal(message) for message in messages], unfinished, takes_ns))
        if not was_readable:
            self._machine.rounds.connections.on_readable(self)

    def drain(self) -> None:
        """Let the other end resume reading."""
        self.is_stuck = False
        self.flush()
        self._machine.rounds.connections.on_written(self)

    def heard(self, kind: type) -> list[Any]:
        """Return the sent messages of the given type, whether signed or not."""
        bare = [each.message if isinstance(each, Authenticated) else each for each in self.sent]
        return [each for each in bare if isinstance(each, kind)]

    @property
    def nonces(self) -> list[int]:
        return [each.nonce for each in self.sent if isinstance(each, QueryAnswer | WatchAnswer)]


def seal(message: FrameMessage) -> Sealed:
    return Sealed(message, len(encode_frame(message)))


class SlowState(AlteredReads):
    """A state whose reads take as long as the test specifies."""

    on_read: Callable[[], None]

    def query(self, operation: bytes, *, client: bytes, client_name: str) -> bytes:
        self.on_read()
        return super().query(operation, client=client, client_name=client_name)


class Machine:
    """Replica `me` of `n` in view 0, connected to its peers. The WAL syncs immediately unless `is_slow` is set."""

    member = OWNER
    unsaved_bytes = 0
    disk_use: DiskUse | None = None

    def __init__(self, n: int = 4, me: int = 1, *, service: StateMachine | None = None, **parameters: Any) -> None:
        self.now_ns, self.cpu_ns = _BEGINS_NS, 0
        self.slowdown = 1  # the ratio of elapsed time to CPU time
        self.query_ns = self.step_ns = 0  # CPU time of a read, and of an event in the core
        self.is_slow = False
        self.wal_bytes = 0
        self.written: list[list[Record]] = []
        self.disk_calls: list[tuple[str, Seq]] = []  # every call except appends
        self.events: list[Event] = []
        self.asked: list[PendingCommand] = []  # the proposals whose newcomers were polled
        self.registry = Registry(n)
        self.parameters = Parameters(n=n, **parameters)
        self.state = SlowState(service or KeyValue())
        self.state.on_read = lambda: self.work(self.query_ns)
        self.executor = executor = BatchExecutor(self.parameters, SymbolicMemberKeys(n=n), self.state)
        signer = SymbolicSigner(self.registry, me)
        self.core = Replica(id=me, parameters=self.parameters, signer=signer, executor=executor, state=self.state)
        self.journal = MemoryJournal()
        journal = journal_ports(self.journal, me, n)
        ports = Ports(process=self, clock=self, disk=self, journal=journal, opener=self.registry, encode=seal)
        self.rounds = Rounds(self.core, executor, self.parameters, ports)
        self.rounds.start(Start())
        self.inbound = {peer: self.connect(symbolic_replica(peer)) for peer in range(n) if peer != me}
        self.outbound = {peer: self.connect(symbolic_replica(peer), peer) for peer in self.inbound}
        self._numbers = iter(range(1, 1 << 30))
        self.run()

    # --- the ports

    def monotonic_ns(self) -> int:
        return self.now_ns

    def time_ns(self) -> int:
        return WALL_EPOCH_NS + self.now_ns

    def thread_time_ns(self) -> int:
        return self.cpu_ns

    def wake(self) -> None:
        self.is_woken = True

    def on_step(self, event: Event | None, effects: list[Effect]) -> None:
        if event is not None:
            self.events.append(event)
            self.work(self.step_ns)

    def on_replied(self, seq: Seq) -> None:
        pass

    def status(self, *, needs_root: bool) -> Any:
        return {"well": True}

    def examine(self, question: Examine, name: str, member: str) -> list[object]:
        return [question.seq, name, member]

    def say_ready(self, proposal: PendingCommand) -> Authenticated[Request] | None:
        key = symbolic_replica(self.core.id).key
        is_wanted = proposal.roll_call is not None and key in proposal.roll_call.missing
        return self.registry.mint(ready_statement(key, proposal.digest, self.time_ns())) if is_wanted else None

    @property
    def key(self) -> bytes:
        return symbolic_replica(self.core.id).key

    def sign_statement(self, subject: bytes) -> Authenticated[Request]:
        return self.registry.mint(ready_statement(self.key, subject, self.time_ns()))

    def ask_newcomers(self, proposal: PendingCommand) -> None:
        self.asked.append(proposal)

    def begin(self, order: Begin) -> dict[str, str]:
        self.disk_calls.append(("begin", 0))
        return {"refusal": ""}

    def defragment(self) -> None:
        self.disk_calls.append(("defragment", 0))

    def measure(self, *, unstored_bytes: int) -> DiskUse | None:
        return self.disk_use

    def prove(self, stable: CheckpointCertificate, state: Any, key: bytes) -> bytes:
        return b"proof"

    def append(self, records: Sequence[Record], number: int, *, is_idle: bool) -> None:
        self.written.append(list(records))
        if not self.is_slow:
            self.rounds.outgoing.on_synced(number)

    def truncate(self, seq: Seq, *, saved: Seq) -> None:
        self.disk_calls.append(("truncate", seq))

    def save(self, certificate: CheckpointCertificate, name: bytes) -> None:
        self.disk_calls.append(("save", certificate.seq))

    def commit(self) -> None:
        self.disk_calls.append(("commit", 0))

    # --- driving

    def work(self, cpu_ns: int) -> None:
        self.cpu_ns += cpu_ns
        self.now_ns += self.slowdown * cpu_ns

    def sync(self, writes: int | None = None) -> None:
        """Report the first `writes` WAL writes as durable, or all of them by default."""
        self.rounds.outgoing.on_synced(len(self.written) if writes is None else writes)

    def run(self, for_ns: int = 0) -> None:
        """Run exactly those rounds that are due now or within `for_ns`."""
        until_ns = self.now_ns + for_ns
        for _ in range(1_000_000):
            self.is_woken = False
            due_ns = self.rounds.run()
            if self.now_ns > until_ns + bool(not for_ns) * 3600 * SECOND:
                return
            if due_ns != 0 and not self.is_woken:
                self.now_ns = max(self.now_ns, min(due_ns or until_ns, until_ns))
                if due_ns is None or due_ns > until_ns:
                    return
        raise AssertionError("the rounds never end")

    def connect(self, remote: Remote, dialled: int | None = None) -> Pipe:
        pipe = Pipe(self, remote, dialled)
        self.rounds.connections.on_open(pipe)
        return pipe

    def client(self, name: str = "ada", *, key: str = "", role: Role = Role.CLIENT) -> Pipe:
        """Open a client connection. By default, the key is derived from the name."""
        raw = sha256((key or name).encode())
        return self.connect(Remote(Subject(role, name), raw, symbolic_authority(), int.from_bytes(raw[:20]), None))

    def account(self, tenant: str) -> Account:
        return self.rounds.accounts.tenants[tenant]

    # --- the other parties' messages

    def request(self, pipe: Pipe, *operations: bytes, session: int = 0) -> Authenticated[Request]:
        """Return a signed request, which is a registration if no session is given."""
        key, kind = pipe.remote.key, RequestKind.APPLICATION if session else RequestKind.REGISTER
        operations = operations or (symbolic_certificate(key),)
        return self.registry.mint(Request(key, session, next(self._numbers), 0, kind, operations))

    def propose(self, *requests: Authenticated[Request], seq: Seq | None = None) -> Proposal:
        """Deliver replica 0's proposal of the next batch."""
        batch, seq = (
            Batch(self.time_ns(), requests, (), WALL_EPOCH_NS + _BEGINS_NS + self.core.last_executed),
            seq or self.core.last_executed + 1,
        )
        proposal = Proposal(self.registry.mint(PrePrepare(0, seq, batch.digest, 0)), batch)
        self.inbound[0].say(proposal)
        return proposal

    def prepare(self, proposal: Proposal) -> None:
        self.inbound[2].say(self.registry.mint(Prepare(proposal.header, 2)))

    def finish(self, proposal: Proposal) -> None:
        """Deliver COMMITs from two peers."""
        header = proposal.header.message
        for peer in (0, 2):
            self.inbound[peer].say(self.registry.mint(Commit(0, header.seq, header.digest, peer)))

    def order(self, *requests: Authenticated[Request]) -> None:
        """Commit and execute the requests in the next batch."""
        proposal = self.propose(*requests)
        self.prepare(proposal)
        self.finish(proposal)
        self.run()

    def session(self, pipe: Pipe) -> int:
        """Register the client, and return its session."""
        self.order(self.request(pipe))
        return int.from_bytes(pipe.heard(Replies)[-1].replies[0].outcome.results[0])

    def write(self, *operations: bytes) -> None:
        """Execute the operations on behalf of a separate client."""
        if not hasattr(self, "_writer"):
            self._writer = self.client("writer")
            self._session = self.session(self._writer)
        self.order(self.request(self._writer, *operations, session=self._session))
        self.run(SECOND // 5)  # until nobody is throttled
