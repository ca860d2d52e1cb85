"""Catch-up of a replica that is behind: certified batches from a peer, otherwise the state behind a certified root.

Nothing that a peer claims is believed.  STATUS only selects the peers to ask, batches carry a quorum of COMMITs, and
the nodes of the state's tree are bound by hashes up to a root that a quorum of CHECKPOINTs certifies.  Catch-up needs
no new requests, because the status timer drives catch-up.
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

_SERVE_LEASE_NS = 30 * SECOND  # a checkpoint that a peer is reading is kept so long after the peer's last query
_BACKUP = -1  # stands for all administrators that read a backup, in the place of a replica's id

# A checkpoint at a multiple of so many intervals is a milestone.  While a replica is behind, the peers keep the last
# milestone, too.  A replica that needs longer for a state than checkpoints are apart would otherwise find no state to
# fetch.
_MILESTONE_INTERVALS = 16
_TARGETS_GONE_MAX = 2  # after so many targets in a row that the peers no longer held, the target is a milestone
_SOON_INTERVALS = 16  # a state that goes wrong again within so many checkpoint intervals will do so for ever


@dataclass(slots=True)
class StateQuery:
    """A FETCH-STATE that is not answered yet."""

    names: tuple[bytes, ...]
    asked_ns: int  # monotonic
    is_late: bool = False  # the query timed out and other peers were asked; the answer is still taken
    is_overtaken: bool = False  # other peers sent some of the nodes meanwhile, so the answer may bring nothing new


@dataclass(slots=True)
class TransferSource:
    """A peer that may help the replica to catch up."""

    status: Status | None = None  # the peer's last STATUS
    batches_requested: bool = False  # the peer was asked for batches and has not answered yet
    compared: Seq = 0  # the last checkpoint at which the peer was asked why the states differ
    is_slow: bool = False  # a query to the peer timed out; the peer is spared while more than f other peers are left
    is_excluded: bool = False  # the peer lied about the present target, or does not hold the target


class CatchUp:
    """The side that asks."""

    def __init__(self, context: ReplicaContext, state: TransferableState) -> None:
        self._context = context
        self._state = state
        others = [peer for peer in range(context.quorums.n) if peer != context.id]
        # The peer that was asked about the state longest ago comes first.
        self._sources = {peer: TransferSource() for peer in others}
        self._queries: dict[ReplicaId, StateQuery] = {}  # by peer: the last query, until the answer comes
        self._unanswered = 0  # queries for batches in a row that brought nothing
        self._reported: Seq = 0  # as executed by a correct peer, at the last status timeout; 0 once a fetch helps
        self._turn = 0  # rotates among the peers that hold batches
        self._target: CheckpointCertificate | None = None  # of the state transfer that is under way
        self._target_ns = 0  # when the target was set, monotonic
        self._asked_ns = 0  # when the target's nodes were last asked for anew, monotonic
        self._timeouts = 0  # in a row, without a node in between: each doubles the timeout of a query
        self._targets_gone = 0  # targets in a row that the peers no longer held
        self._milestone = CheckpointCertificate((), context.parameters.begins)  # the last stable milestone
        self._since_ns = 0  # when the transfer began, across all targets, monotonic
        self._nodes_received = 0  # since then
        self._bytes_received = 0

    @property
    def transferring(self) -> bool:
        return self._target is not None

    def expects_batches(self, sender: ReplicaId) -> bool:
        return sender in self._sources and self._sources[sender].batches_requested and not self.transferring

    def expects_state(self, sender: ReplicaId) -> bool:
        return sender in self._queries

    # --- how far the peers are

    def on_status(self, sender: ReplicaId, status: Status) -> None:
        self._sources[sender].status = status

    def _claims(self) -> list[Seq]:
        """How far the peers claim to have executed, the highest claim first."""
        statuses = [source.status for source in self._sources.values()]
        return sorted((status.last_executed for status in statuses if status is not None), reverse=True)

    @property
    def executed_by_all(self) -> Seq:
        """How far every peer claims to have executed; 0 while some peer was not heard."""
        claims = self._claims()
        return claims[-1] if claims and len(claims) == len(self._sources) else 0

    def behind(self, last_executed: Seq) -> bool:
        """Whether a peer claims to be ahead."""
        return any(claim > last_executed for claim in self._claims())

    def far_behind(self, last_executed: Seq, *, margin: int) -> bool:
        """Whether a correct peer is more than so many batches ahead: then a delay here is not the primary's fault."""
        return self.transferring or self._executed_by_correct_peer() > last_executed + margin

    def check_lag(self, last_executed: Seq) -> bool:
        """Once in a status interval: whether the replica is below where a correct peer was an interval ago.

        Progress alone proves nothing.  A faulty primary can give the next primary one batch in each interval, while the
        other backups execute a window of expensive batches, for which the next view then has to wait.
        """
        reported, self._reported = self._reported, self._executed_by_correct_peer()
        return last_executed < reported

    def _executed_by_correct_peer(self) -> Seq:
        """How far f + 1 peers claim to have executed."""
        claims, weak = self._claims(), self._context.quorums.weak
        return claims[weak - 1] if len(claims) >= weak else 0

    # --- certified batches

    def ask_batches(self, last_executed: Seq, *, state_at: Seq) -> bool:
        """Ask a peer that claims to hold the next batch, another peer each time.

        False if no peer claims so, or if every other replica was asked in vain.  ``state_at`` is the stable checkpoint.
        If the checkpoint is ahead of the replica, the replica can transfer the state instead, so f + 1 peers must claim
        to hold the batch.  Otherwise a liar could prevent the state transfer by sending a single batch at a time.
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
        """Ask a peer with a different state at ``checkpoint`` for the COMMITs behind the state, once a checkpoint.

        If two correct replicas have different histories, more than f replicas are faulty and nothing is safe any more.
        The COMMITs then convict the replicas that committed both histories (``EquivocationDetector`` reads the answer).
        """
        if checkpoint > self._sources[peer].compared:
            self._sources[peer].compared = checkpoint
            self._ask_batches(peer, after=max(0, checkpoint - self._context.parameters.checkpoint_interval))

    def _ask_batches(self, peer: ReplicaId, *, after: Seq) -> None:
        self._sources[peer].batches_requested = True
        self._context.send(peer, FetchBatches(after))

    def on_batches(self, sender: ReplicaId, message: Batches, last_executed: Seq) -> list[CertifiedBatch]:
        """The proven batches that continue the replica's history."""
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
            self._unanswered = self._reported = 0
        else:
            self._context.reject(sender, message, Rejection.STALE)
        return wanted

    # --- state transfer: the target

    def begin(self, target: CheckpointCertificate) -> None:
        """Collect the state behind a stable checkpoint; nodes that were collected for an earlier target are kept."""
        self._state.begin_sync(target.seq, target.root)
        self._set_target(target)

    def begin_repair(self, target: CheckpointCertificate) -> Digest:
        """Collect the state that replaces the wrong local state; returns the true root of the local state."""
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
        """Switch to a newer checkpoint once so few useful sources are left that all may be faulty.

        Correct peers that moved on answer without nodes, and then a liar that sends node after node could hold the
        replica at the old target for ever.  But f liars that answer without nodes must not drive the replica from
        target to target either.  So the replica first waits for the other peers' answers, though not longer than a
        timeout.
        """
        if self._target is None or newest.seq <= self._target.seq or not self._left_may_be_faulty:
            return
        waits = any(not self._sources[peer].is_slow for peer in self._queries)
        if not waits or self._context.now_ns - self._target_ns >= self._context.parameters.transfer_timeout_ns:
            self._next_target(newest, executed=executed)

    def _next_target(self, newest: CheckpointCertificate, *, executed: Seq) -> None:
        """Target the newest checkpoint or, if the peers release target after target, the last milestone."""
        tried = None if self._target is None else self._target.seq
        self._targets_gone += 1
        use_milestone = self._targets_gone >= _TARGETS_GONE_MAX and executed < self._milestone.seq != tried
        self.begin(self._milestone if use_milestone else newest)

    def finished(self) -> CheckpointCertificate | None:
        """The certificate of the state that was adopted just now; returned once."""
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

    # --- state transfer: the nodes

    def on_state_chunk(self, sender: ReplicaId, chunk: StateChunk) -> None:
        """Nodes from a source; a source that promptly answers without a true and wanted node is not asked again."""
        target, source = self._target, self._sources[sender]
        query = self._queries.get(sender)
        if target is None or query is None or chunk.seq != target.seq:
            self._context.reject(sender, chunk, Rejection.NOT_WANTED)
            return
        answers_earlier = bool(chunk.nodes) and set(query.names).isdisjoint(name for name, _ in chunk.nodes)
        accepted = {name: len(block) for name, block in chunk.nodes if self._state.accept_node(name, block)}
        if answers_earlier and not accepted:  # a copy of an earlier answer: the current answer may still come
            self._context.reject(sender, chunk, Rejection.NOT_WANTED)
            return
        if not answers_earlier:
            del self._queries[sender]
            self._state.requeue_nodes([name for name in query.names if name not in accepted])
        self._nodes_received += len(accepted)
        self._bytes_received += sum(accepted.values())
        if accepted:
            self._timeouts = 0
            source.is_slow = False
            for other in self._queries.values():
                other.is_overtaken = other.is_overtaken or not accepted.keys().isdisjoint(other.names)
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
        """When the next query will be overdue; monotonic."""
        if self._target is None:
            return None
        asked_ns = min((q.asked_ns for q in self._queries.values() if not q.is_late), default=self._asked_ns)
        return asked_ns + self._timeout_ns

    @property
    def _timeout_ns(self) -> int:
        parameters = self._context.parameters
        return parameters.transfer_timeout_ns << min(self._timeouts, parameters.timeout_doublings_max)

    def on_timeout(self, newest: CheckpointCertificate, *, executed: Seq) -> None:
        """Some sources timed out: ask other sources; if too few are left, begin again at a newer checkpoint."""
        if self._target is None:
            return
        now_ns, timeout_ns = self._context.now_ns, self._timeout_ns
        for peer, query in self._queries.items():
            if not query.is_late and query.asked_ns + timeout_ns <= now_ns:
                query.is_late = self._sources[peer].is_slow = True
                self._state.requeue_nodes(query.names)
        self._timeouts += 1
        if self._left_may_be_faulty:  # every source gets another chance
            self._next_target(newest, executed=executed)
            return
        self._asked_ns = now_ns
        self._ask_nodes()

    @property
    def _left_may_be_faulty(self) -> bool:
        """All sources that may still help with the target may be faulty."""
        return sum(not source.is_excluded for source in self._sources.values()) <= self._context.quorums.f

    def _ask_nodes(self) -> None:
        """Keep a query outstanding with each useful peer, each for other nodes, in equal shares.

        If the first peer were asked for all nodes that fit in a query, that peer could be a liar that answers slowly,
        and nothing would be left to ask the other peers for.  For the same reason a peer that would be idle is asked
        for the nodes that other peers still owe.
        """
        target = self._target
        if target is None:
            return
        useful = [peer for peer, source in self._sources.items() if not source.is_excluded]
        prompt = [peer for peer in useful if not self._sources[peer].is_slow]
        able = prompt if len(prompt) > self._context.quorums.f else useful  # all prompt peers may be faulty
        idle = [peer for peer in able if (q := self._queries.get(peer)) is None or q.is_late]
        limit = self._context.parameters.transfer_nodes_max * len(idle)
        missing = self._state.missing_nodes(limit)
        if idle and not missing:
            self._state.requeue_nodes([name for query in self._queries.values() for name in query.names])
            missing = self._state.missing_nodes(limit)
        for index, peer in enumerate(idle if missing else ()):
            names = tuple(missing[index :: len(idle)] or missing)
            self._queries[peer] = StateQuery(names, self._context.now_ns)
            self._sources[peer] = self._sources.pop(peer)  # last in turn now
            self._context.send(peer, FetchState(target.seq, names))


class StateServer:
    """The side that answers, out of checkpoints that the state still holds."""

    def __init__(self, context: ReplicaContext, state: TransferableState) -> None:
        self._context = context
        self._state = state
        # By reader, with one entry for all backups: the checkpoint that is read, and the lease's end, monotonic.
        self._leases: dict[int, tuple[Seq, int]] = {}
        self._behind_until_ns = 0  # a peer that claims to be behind counts as behind until then, monotonic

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
        names = message.names[: self._context.parameters.transfer_nodes_max]
        nodes = self._state.read_nodes(message.seq, names, self._context.parameters.transfer_bytes_max)
        if nodes:
            self._leases[reader] = (message.seq, self._context.now_ns + _SERVE_LEASE_NS)
        return StateChunk(message.seq, tuple(nodes or ()))

    def release(self, stable: Seq) -> None:
        """Release checkpoints below the stable checkpoint, except each reader's and a milestone for lagging peers."""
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
    """The repair of a wrong local state; the replica gives up if the state goes wrong again soon."""

    def __init__(self, parameters: Parameters) -> None:
        self._soon = _SOON_INTERVALS * parameters.checkpoint_interval
        self.under_way = False
        self.must_stop = False  # the replica has to stop
        self.seq: Seq = 0  # the checkpoint at which the last repair began
        self.last: Seq | None = None  # the checkpoint of the last repair that was done

    def begin(self, stable: Seq) -> bool:
        """The local state is wrong; False if the replica has to stop, because no other state is there or would help."""
        self.under_way = True
        self.seq = stable
        self.must_stop = stable == 0 or (self.last is not None and stable - self.last <= self._soon)
        return not self.must_stop

    def done(self, seq: Seq) -> None:
        """The replica has adopted the state of certified checkpoint ``seq``."""
        self.under_way = False
        self.last = seq
