"""Catch-up of a replica that is behind: certified batches from one peer, otherwise the state behind a certified root.

Nothing that a peer claims is believed.  STATUS only says whom to ask, batches carry a quorum of COMMITs, and the nodes
of the state's tree are bound by hashes up to a root that a quorum of CHECKPOINTs certifies.  Catch-up needs no new
requests: the status timer drives it.
"""

from __future__ import annotations

from dataclasses import dataclass

from bft.core import effects
from bft.core.context import ReplicaContext
from bft.core.effects import Rejection
from bft.core.ports import TransferableState
from bft.protocol.messages import (
    Batches,
    CertifiedBatch,
    CheckpointCertificate,
    Digest,
    FetchBatches,
    FetchState,
    ReplicaId,
    Seq,
    StateChunk,
    Status,
)
from bft.protocol.parameters import SECOND, Parameters

_SERVE_LEASE_NS = 30 * SECOND  # a checkpoint that a peer is reading is kept this long after its last question
_BACKUP = -1  # stands for all administrators who read a backup, in the place of a replica's id

# Checkpoints whose number is a multiple of so many intervals are milestones.  While a replica is behind, its peers keep
# the last milestone, too.  A replica that needs longer for a state than checkpoints are apart would otherwise find none
# to fetch.
_MILESTONE_INTERVALS = 16
_TARGETS_GONE_MAX = 2  # so many targets in a row that the peers no longer held make a milestone the next one
_SOON_INTERVALS = 16  # a state that goes wrong again within so many checkpoint intervals will do so for ever


@dataclass(slots=True)
class StateQuery:
    """A FETCH-STATE that is not answered yet."""

    paths: tuple[bytes, ...]
    asked_ns: int  # monotonic
    is_late: bool = False  # its time is over and others were asked; the answer is still taken
    is_overtaken: bool = False  # others sent some of the nodes meanwhile, so the answer may bring nothing new


@dataclass(slots=True)
class TransferSource:
    """A peer that may help this replica to catch up."""

    status: Status | None = None  # its last one
    batches_requested: bool = False  # it was asked for batches and has not answered yet
    compared: Seq = 0  # the last checkpoint about which it was asked why its state differs
    is_slow: bool = False  # it let a question's time pass; it is spared while more than f others are left
    is_excluded: bool = False  # it lied about the present target, or does not hold it


class CatchUp:
    """The side that asks."""

    def __init__(self, context: ReplicaContext, state: TransferableState) -> None:
        self._context = context
        self._state = state
        others = [peer for peer in range(context.quorums.n) if peer != context.id]
        # The peer that was asked about the state longest ago comes first.
        self._sources = {peer: TransferSource() for peer in others}
        self._queries: dict[ReplicaId, StateQuery] = {}  # the last one about the state to each, until it is answered
        self._unanswered = 0  # questions for batches in a row that brought nothing
        self._turn = 0  # rotates among the peers that hold batches
        self._target: CheckpointCertificate | None = None  # state transfer to it is under way
        self._target_ns = 0  # when it became the target, monotonic
        self._asked_ns = 0  # when its nodes were last asked for anew, monotonic
        self._timeouts = 0  # in a row, without a node between them: each doubles the time of a question
        self._targets_gone = 0  # targets in a row that the peers no longer held
        self._milestone = CheckpointCertificate((), context.parameters.begins)  # the last one that became stable
        self._since_ns = 0  # when the transfer began, to whatever target, monotonic
        self._nodes_received = 0  # since then
        self._bytes_received = 0

    @property
    def transferring(self) -> bool:
        return self._target is not None

    def expects_batches(self, sender: ReplicaId) -> bool:
        return sender in self._sources and self._sources[sender].batches_requested and not self.transferring

    def expects_state(self, sender: ReplicaId) -> bool:
        return sender in self._queries

    # --- how far the others are

    def on_status(self, sender: ReplicaId, status: Status) -> None:
        self._sources[sender].status = status

    def _claims(self) -> list[Seq]:
        """How far the peers say that they have executed, the highest first."""
        statuses = [source.status for source in self._sources.values()]
        return sorted((status.last_executed for status in statuses if status is not None), reverse=True)

    @property
    def executed_by_all(self) -> Seq:
        """How far every peer says that it has executed; 0 while one was not heard."""
        claims = self._claims()
        return claims[-1] if claims and len(claims) == len(self._sources) else 0

    def behind(self, last_executed: Seq) -> bool:
        """Whether a peer claims to be ahead."""
        return any(claim > last_executed for claim in self._claims())

    def far_behind(self, last_executed: Seq, *, margin: int) -> bool:
        """Whether a correct peer is more than so many batches ahead: then a delay here is our own fault."""
        claims, weak = self._claims(), self._context.quorums.weak
        return self.transferring or (len(claims) >= weak and claims[weak - 1] > last_executed + margin)

    # --- certified batches

    def ask_batches(self, last_executed: Seq, *, state_at: Seq) -> bool:
        """Ask one peer that claims to hold the next batch, another one each time.

        False if no peer claims so, or if every other replica was asked in vain.  ``state_at`` is our stable
        checkpoint.  If it is ahead of us, we can transfer the state instead, so f + 1 peers must claim to hold the
        batch.  Otherwise a liar could keep us from the state by sending one batch at a time.
        """
        able = [
            peer
            for peer, source in sorted(self._sources.items(), key=lambda item: item[0])
            if (status := source.status) is not None
            and status.last_executed > last_executed
            and status.oldest_batch <= last_executed + 1
        ]
        needed = self._context.quorums.weak if state_at > last_executed else 1
        if len(able) < needed or self._unanswered >= self._context.quorums.n - 1:
            self._unanswered = 0
            return False
        self._turn += 1
        self._unanswered += 1
        self._ask_batches(able[self._turn % len(able)], after=last_executed)
        return True

    def compare_batches(self, peer: ReplicaId, checkpoint: Seq) -> None:
        """Ask a peer whose state at this checkpoint differs from ours for the COMMITs behind it, once a checkpoint.

        If two correct replicas have different histories, more than f replicas are faulty and nothing is safe any more.
        The COMMITs then show which replicas committed both, and convict them (``EquivocationDetector`` reads the
        answer).
        """
        if checkpoint > self._sources[peer].compared:
            self._sources[peer].compared = checkpoint
            self._ask_batches(peer, after=max(0, checkpoint - self._context.parameters.checkpoint_interval))

    def _ask_batches(self, peer: ReplicaId, *, after: Seq) -> None:
        self._sources[peer].batches_requested = True
        self._context.send(peer, FetchBatches(after))

    def on_batches(self, sender: ReplicaId, message: Batches, last_executed: Seq) -> list[CertifiedBatch]:
        """The proven batches that continue our history."""
        source = self._sources[sender]
        if not source.batches_requested:
            self._context.reject(sender, message, Rejection.NOT_WANTED)
            return []
        source.batches_requested = False
        wanted: list[CertifiedBatch] = []
        for certified in message.batches:
            if not certified.commits or not self._context.quorums.proves_committed(certified):
                self._context.reject(sender, message, Rejection.BAD_CERTIFICATE)
                return []
            if certified.seq == last_executed + len(wanted) + 1:
                wanted.append(certified)
        if wanted:
            self._unanswered = 0
        else:
            self._context.reject(sender, message, Rejection.STALE)
        return wanted

    # --- the state: its target

    def begin(self, target: CheckpointCertificate) -> None:
        """Collect the state behind a stable checkpoint; nodes that were collected for an earlier target are kept."""
        self._state.begin_sync(target.seq, target.root)
        self._set_target(target)

    def begin_repair(self, target: CheckpointCertificate) -> Digest:
        """Collect the state that replaces our own wrong one; returns the root of what our own really holds."""
        root = self._state.begin_repair(target.seq, target.root)
        self._set_target(target)
        return root

    def _set_target(self, target: CheckpointCertificate) -> None:
        now_ns = self._context.now_ns
        if self._target is None:
            self._since_ns, self._nodes_received, self._bytes_received = now_ns, 0, 0
        self._target = target
        self._target_ns = self._asked_ns = now_ns
        for source in self._sources.values():
            source.is_excluded = False
        self._queries = {}
        self._ask_nodes()

    def note_stable(self, certificate: CheckpointCertificate) -> None:
        """A checkpoint became stable."""
        if certificate.seq % milestones(self._context.parameters) == 0:
            self._milestone = certificate

    def retarget(self, newest: CheckpointCertificate, *, executed: Seq) -> None:
        """Go for a newer checkpoint once so few useful sources are left that all of them may be faulty.

        Correct peers that moved on answer without nodes, and then a liar that sends node after node could hold us at
        the old target for ever.  But f liars that answer without nodes must not drive us from one target to the next
        either.  So we first wait for the other peers' answers, though not longer than a timeout.
        """
        if self._target is None or newest.seq <= self._target.seq or not self._left_may_be_faulty:
            return
        waits = any(not self._sources[peer].is_slow for peer in self._queries)
        if not waits or self._context.now_ns - self._target_ns >= self._context.parameters.transfer_timeout_ns:
            self._next_target(newest, executed=executed)

    def _next_target(self, newest: CheckpointCertificate, *, executed: Seq) -> None:
        """Aim at the newest checkpoint or, if the peers let go of one target after another, at the last milestone."""
        tried = None if self._target is None else self._target.seq
        self._targets_gone += 1
        use_milestone = self._targets_gone >= _TARGETS_GONE_MAX and executed < self._milestone.seq != tried
        self.begin(self._milestone if use_milestone else newest)

    def finished(self) -> CheckpointCertificate | None:
        """The certificate whose state the executor's state has adopted just now; once."""
        if self._target is None or not self._state.sync_complete():
            return None
        target = self._target
        self._state.finish_sync()
        if target.seq % milestones(self._context.parameters):
            self._targets_gone = 0
        self._target = None
        self._timeouts = 0
        for source in self._sources.values():
            source.is_slow = False
        self._queries = {}
        return target

    # --- the state: its nodes

    def on_state_chunk(self, sender: ReplicaId, chunk: StateChunk) -> None:
        """Nodes from one source; a source whose prompt answer holds no true and wanted node is not asked again."""
        target, source = self._target, self._sources[sender]
        query = self._queries.get(sender)
        if target is None or query is None or chunk.seq != target.seq:
            self._context.reject(sender, chunk, Rejection.NOT_WANTED)
            return
        answers_earlier = bool(chunk.nodes) and set(query.paths).isdisjoint(path for path, _ in chunk.nodes)
        accepted = {path: len(code) for path, code in chunk.nodes if self._state.accept_node(path, code)}
        if answers_earlier and not accepted:  # a copy of an earlier answer: that to this question may still come
            self._context.reject(sender, chunk, Rejection.NOT_WANTED)
            return
        if not answers_earlier:
            del self._queries[sender]
            self._state.requeue_nodes([path for path in query.paths if path not in accepted])
        self._nodes_received += len(accepted)
        self._bytes_received += sum(accepted.values())
        if accepted:
            self._timeouts = 0
            source.is_slow = False
            for other in self._queries.values():
                other.is_overtaken = other.is_overtaken or not accepted.keys().isdisjoint(other.paths)
        elif not (chunk.nodes and (query.is_late or query.is_overtaken)):
            source.is_excluded = True
        self._note_progress(target)
        if self._state.sync_complete():
            return
        self._ask_nodes()
        if not accepted:
            self._context.reject(sender, chunk, Rejection.NOT_WANTED)

    def _note_progress(self, target: CheckpointCertificate) -> None:
        _, wanted = self._state.sync_progress()
        received, size = self._nodes_received, self._bytes_received
        self._context.note(effects.CatchingUp(target.seq, received, size, wanted, self._since_ns))

    @property
    def deadline_ns(self) -> int | None:
        """When the next question will be overdue; monotonic."""
        if self._target is None:
            return None
        asked_ns = min((q.asked_ns for q in self._queries.values() if not q.is_late), default=self._asked_ns)
        return asked_ns + self._timeout_ns

    @property
    def _timeout_ns(self) -> int:
        parameters = self._context.parameters
        return parameters.transfer_timeout_ns << min(self._timeouts, parameters.timeout_doublings_max)

    def on_timeout(self, newest: CheckpointCertificate, *, executed: Seq) -> None:
        """Some sources did not answer in time: ask others; if too few are left, begin again at a newer checkpoint."""
        if self._target is None:
            return
        now_ns, timeout_ns = self._context.now_ns, self._timeout_ns
        for peer, query in self._queries.items():
            if not query.is_late and query.asked_ns + timeout_ns <= now_ns:
                query.is_late = self._sources[peer].is_slow = True
                self._state.requeue_nodes(query.paths)
        self._timeouts += 1
        if self._left_may_be_faulty:  # every source gets another chance
            self._next_target(newest, executed=executed)
            return
        self._asked_ns = now_ns
        self._ask_nodes()

    @property
    def _left_may_be_faulty(self) -> bool:
        """All sources that may still help with this target may be faulty."""
        return sum(not source.is_excluded for source in self._sources.values()) <= self._context.quorums.f

    def _ask_nodes(self) -> None:
        """Have one question outstanding with each useful peer, each for other nodes, in equal shares.

        If we asked the first peer for all that fits in a question, that peer could be a liar that answers slowly, and
        nothing would be left to ask the others for.
        """
        target = self._target
        if target is None:
            return
        useful = [peer for peer, source in self._sources.items() if not source.is_excluded]
        prompt = [peer for peer in useful if not self._sources[peer].is_slow]
        able = prompt if len(prompt) > self._context.quorums.f else useful  # all prompt ones may be faulty
        idle = [peer for peer in able if (q := self._queries.get(peer)) is None or q.is_late]
        missing = self._state.missing_nodes(self._context.parameters.transfer_nodes_max * len(idle))
        for index, peer in enumerate(idle[: len(missing)]):
            paths = tuple(missing[index :: len(idle)])
            self._queries[peer] = StateQuery(paths, self._context.now_ns)
            self._sources[peer] = self._sources.pop(peer)  # last in turn now
            self._context.send(peer, FetchState(target.seq, paths))


class StateServer:
    """The side that answers, out of checkpoints that the state still holds."""

    def __init__(self, context: ReplicaContext, state: TransferableState) -> None:
        self._context = context
        self._state = state
        # By reader, with one entry for all backups: the checkpoint that is read, and until when it is kept, monotonic.
        self._leases: dict[int, tuple[Seq, int]] = {}
        self._behind_until_ns = 0  # a peer that says it is behind is thought to be so until then, monotonic

    def on_status(self, status: Status) -> None:
        """A peer that has not executed as far as its stable checkpoint will have to fetch a state."""
        if status.last_executed < status.stable:
            self._behind_until_ns = self._context.now_ns + _SERVE_LEASE_NS

    def on_fetch_state(self, sender: ReplicaId, message: FetchState) -> None:
        self._context.send(sender, self._answer(sender, message))

    def on_backup(self, message: FetchState) -> StateChunk:
        """The answer to an administrator; all administrators together keep one checkpoint from being released."""
        return self._answer(_BACKUP, message)

    def _answer(self, reader: int, message: FetchState) -> StateChunk:
        paths = message.paths[: self._context.parameters.transfer_nodes_max]
        nodes = self._state.read_nodes(message.seq, paths, self._context.parameters.transfer_bytes_max)
        if nodes:
            self._leases[reader] = (message.seq, self._context.now_ns + _SERVE_LEASE_NS)
        return StateChunk(message.seq, tuple(nodes or ()))

    def release(self, stable: Seq) -> None:
        """Let go of checkpoints below the stable one, except one for each reader and one for peers that are behind."""
        now_ns = self._context.now_ns
        self._leases = {reader: lease for reader, lease in self._leases.items() if lease[1] > now_ns}
        keep = {seq for seq, _ in self._leases.values()}
        if now_ns < self._behind_until_ns:
            keep.add(stable - stable % milestones(self._context.parameters))
        self._state.release_below(stable, keep=frozenset(keep))


def milestones(parameters: Parameters) -> int:
    """How many sequence numbers milestones are apart."""
    return _MILESTONE_INTERVALS * parameters.checkpoint_interval


class Repair:
    """The repair of our own wrong state; it is given up if the state goes wrong again soon."""

    def __init__(self, parameters: Parameters) -> None:
        self._soon = _SOON_INTERVALS * parameters.checkpoint_interval
        self.under_way = False
        self.must_stop = False  # the replica has to stop
        self.seq: Seq = 0  # the checkpoint at which the last repair began
        self.last: Seq | None = None  # the checkpoint of the last repair that was done

    def begin(self, stable: Seq) -> bool:
        """Our state is wrong; False if the replica has to stop, because no other state is there or would help."""
        self.under_way = True
        self.seq = stable
        self.must_stop = stable == 0 or (self.last is not None and stable - self.last <= self._soon)
        return not self.must_stop

    def done(self, seq: Seq) -> None:
        """The state of this certified checkpoint is ours now."""
        self.under_way = False
        self.last = seq
