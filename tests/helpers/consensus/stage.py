"""A test harness for a single replica. The test acts as all of its peers, and can sign as any of them."""

from typing import Any

from bft.consensus import effects
from bft.consensus.events import ClientRequest, Instant, Received, Start, Tick
from bft.consensus.new_view import headers
from bft.consensus.replica import Replica
from bft.execution.executor import BatchExecutor
from bft.execution.replicated_state import ReplicatedState
from bft.kv import KeyValue
from bft.protocol.messages import (
    Authenticated,
    Batch,
    Checkpoint,
    CheckpointCertificate,
    Commit,
    Digest,
    Evidence,
    NewView,
    PeerMessage,
    Prepare,
    PreparedCertificate,
    PrePrepare,
    Proposal,
    Request,
    RequestKind,
    ViewChange,
)
from bft.protocol.parameters import Parameters
from bft.protocol.rejections import Rejection
from bft.service import StateMachine
from bft.sim.machine.disk import RecordedBatches
from bft.sim.signatures.symbolic import (
    ClientSigner,
    Registry,
    SymbolicMemberKeys,
    SymbolicSigner,
    symbolic_certificate,
    symbolic_name,
)

CLIENT = b"c" * 32
TENANT = symbolic_name(CLIENT)


def executor_of(replica: Replica) -> BatchExecutor:
    assert isinstance(replica._executor, BatchExecutor)
    return replica._executor


class Stage:
    """A real replica core, with signers for every other replica and for a client."""

    def __init__(
        self,
        *,
        n: int,
        me: int,
        checkpoint_interval: int = 4,
        service: StateMachine | None = None,
        is_first_batch_alone: bool = True,
        **overrides: Any,
    ) -> None:
        """Create and start replica `me` of `n`.

        A new cluster allows only one batch in flight until the agreed clock has started. If `is_first_batch_alone` is
        false, the clock is already running, so a test can fill the pipeline from sequence number 1.
        """
        self._time_ns = 0 if is_first_batch_alone else 10**18 - 1
        self.n, self.me = n, me
        self._service = service or KeyValue()
        self.parameters = Parameters(
            n=n, checkpoint_interval=checkpoint_interval, window=2 * checkpoint_interval, **overrides
        )
        self.registry = registry = Registry(n)
        self.signers = [SymbolicSigner(registry, replica) for replica in range(n)]
        self._client = ClientSigner(registry, CLIENT)
        self.now = Instant(0, 10**18)
        self.effects: list[Any] = []
        self.heard = set(range(n))  # during `wait`, the agreed clock acts as if these replicas sent STATUS
        self.replica = self._new_replica()
        self.step(Start())

    def _new_replica(self) -> Replica:
        executor = BatchExecutor(self.parameters, SymbolicMemberKeys(), state := ReplicatedState(self._service))
        executor.time_ns = self._time_ns
        return Replica(
            id=self.me,
            parameters=self.parameters,
            signer=self.signers[self.me],
            executor=executor,
            state=state,
            wal=RecordedBatches(self.written),
        )

    def written(self) -> list[effects.Record]:
        return [e.record for e in self.effects if isinstance(e, effects.Persist)]

    @property
    def executor(self) -> BatchExecutor:
        return executor_of(self.replica)

    # --- driving the replica

    def step(self, event: Any) -> list[Any]:
        new = self.replica.step(event, self.now)
        self.effects += new
        return new

    def receive(self, sender: int, message: PeerMessage) -> list[Any]:
        return self.step(Received(sender, message))

    def wait(self, nanoseconds: int) -> list[Any]:
        """Advance the time, fire the timers that expire, and return the effects."""
        new: list[Any] = []
        end = self.now.monotonic_ns + nanoseconds
        while (due := self.replica.next_deadline_ns) is not None and due <= end:
            self.now = Instant(max(due, self.now.monotonic_ns), self.now.wall_ns)
            new += self.step(Tick())
            for peer in self.heard:
                self.replica._clock.on_event(peer)
        self.now = Instant(end, self.now.wall_ns + nanoseconds)
        return new

    def stop(self) -> None:
        """Write the final WAL record of a clean shutdown. Call `restart` next."""
        self.effects.append(effects.Persist(self.replica.last_record()))

    def restart(self, *, nonce: int | None = None) -> None:
        """Crash and recover from all persisted records. If a nonce is given, the replica first sends QUERY-STABLE."""
        self.replica = self._new_replica()
        self.replica.recover(self.written(), CheckpointCertificate(()))
        self.executor.time_ns = self.executor.time_ns or self._time_ns
        self.step(Start(nonce))

    # --- messages from peers and clients

    def request(self, number: int, *, session: int = 0) -> Authenticated[Request]:
        """Return a signed client request, which is a registration if ``session`` is 0."""
        if session == 0:
            certificate = symbolic_certificate(CLIENT)
            return self._client.sign(Request(CLIENT, 0, number, 0, RequestKind.REGISTER, (certificate,)))
        return self._client.sign(Request(CLIENT, session, number, 0, RequestKind.APPLICATION, (b"operation",)))

    def batch(self, number: int = 1) -> Batch:
        return Batch(self.now.wall_ns, (self.request(number),))

    def header(self, *, view: int, seq: int, digest: Digest) -> Authenticated[PrePrepare]:
        primary = view % self.n
        return self.signers[primary].sign(PrePrepare(view, seq, digest, primary))

    def proposal(self, *, view: int = 0, seq: int, batch: Batch) -> Proposal:
        return Proposal(self.header(view=view, seq=seq, digest=batch.digest), batch)

    def prepare(self, replica: int, *, view: int = 0, seq: int, digest: Digest) -> Authenticated[Prepare]:
        return self.signers[replica].sign(Prepare(self.header(view=view, seq=seq, digest=digest), replica))

    def commit(self, replica: int, *, view: int = 0, seq: int, digest: Digest) -> Authenticated[Commit]:
        return self.signers[replica].sign(Commit(view, seq, digest, replica))

    def checkpoint(self, replica: int, *, seq: int, root: Digest) -> Authenticated[Checkpoint]:
        return self.signers[replica].sign(Checkpoint(seq, root, replica))

    def prepared(self, *, view: int, seq: int, digest: Digest) -> PreparedCertificate:
        backups = [replica for replica in range(self.n) if replica != view % self.n]
        votes = tuple(self.prepare(b, view=view, seq=seq, digest=digest) for b in backups)
        return PreparedCertificate(self.header(view=view, seq=seq, digest=digest), votes[: self.quorum - 1])

    def view_change(self, replica: int, *, view: int, prepared: tuple[PreparedCertificate, ...] = ()) -> Any:
        return self.signers[replica].sign(ViewChange(view, CheckpointCertificate(()), prepared, replica))

    def new_view(self, view: int, view_changes: list[Authenticated[ViewChange]]) -> Authenticated[NewView]:
        """Return the NEW-VIEW that a correct primary would build from these VIEW-CHANGEs."""
        primary = self.signers[view % self.n]
        proposed = headers(view, [v.message for v in view_changes], self.replica.quorums)
        return primary.sign(NewView(view, tuple(view_changes), tuple(primary.sign(h) for h in proposed), view % self.n))

    @property
    def quorum(self) -> int:
        return self.replica.quorums.quorum

    def commit_batch(self, seq: int, *, view: int = 0) -> Batch:
        """Commit a batch that contains a new registration of the client, and return the batch."""
        batch = self.batch(seq)
        if self.me == view % self.n:
            (proposal,) = sent(self.step(ClientRequest(batch.requests[0], TENANT)), Proposal)
            batch = proposal.batch
            self._vote(seq, batch.digest, view)
        else:
            self.order(seq, *batch.requests, view=view)
        return batch

    def order(
        self, seq: int, *requests: Authenticated[Request], evidence: tuple[Evidence, ...] = (), view: int = 0
    ) -> list[Any]:
        """Propose the requests to this backup, let all peers vote for the batch, and return the effects."""
        batch = Batch(self.now.wall_ns, requests, evidence)
        happened = self.receive(view % self.n, self.proposal(view=view, seq=seq, batch=batch))
        return happened + self._vote(seq, batch.digest, view)

    def _vote(self, seq: int, digest: Digest, view: int) -> list[Any]:
        happened: list[Any] = []
        others = [replica for replica in range(self.n) if replica != self.me]
        for replica in others:
            if replica != view % self.n:
                happened += self.receive(replica, self.prepare(replica, view=view, seq=seq, digest=digest))
        for replica in others:
            happened += self.receive(replica, self.commit(replica, view=view, seq=seq, digest=digest))
        return happened


def sent(happened: list[Any], message_type: type) -> list[Any]:
    """Return the messages of the given type that were sent or broadcast."""
    messages = [e.message for e in happened if isinstance(e, effects.Send | effects.Broadcast)]
    inner = [(m.message if isinstance(m, Authenticated) else m) for m in messages]
    return [m for m in inner if isinstance(m, message_type)]


def rejections(happened: list[Any]) -> list[Rejection]:
    return [e.reason for e in happened if isinstance(e, effects.Rejected)]


def left(happened: list[Any]) -> list[int]:
    """Return the views for which the replica sent a VIEW-CHANGE."""
    return [e.view for e in happened if isinstance(e, effects.ViewChangeStarted)]


def executed(happened: list[Any]) -> list[int]:
    return [e.seq for e in happened if isinstance(e, effects.Executed)]
