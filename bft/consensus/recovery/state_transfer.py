"""Lets a lagging replica catch up by fetching certified batches or, failing that, the state behind a certified root.

Nothing that a peer claims is trusted.  STATUS is used only to select the peers to ask, batches carry a quorum of
COMMITs, and the nodes of the state's tree are linked by hashes to a root certified by a quorum of CHECKPOINTs.
Catch-up is driven by the status timer, so it does not depend on new requests.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

from bft.consensus import effects
from bft.consensus.context import ReplicaContext
from bft.consensus.ports import CheckpointTrees, IncomingState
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
from bft.protocol.pace import Pace
from bft.protocol.parameters import Parameters
from bft.protocol.rejections import Rejection

_TOP = b""  # the name of the top node
_BACKUP = -1  # used instead of a replica id for all administrators who are reading a backup

_TARGETS_GONE_MAX = 2  # after the peers have released this many targets in a row, the transfer aims for a milestone


@dataclass(slots=True)
class StateQuery:
    """A FETCH-STATE that is waiting for its answer.  It is never repeated, because the link may just be slow."""

    names: tuple[bytes, ...]
    size: int  # the approximate total size of the nodes
    asked_ns: int  # monotonic
    probed_ns: int  # when the peer was last asked anything, monotonic
    probes: int = 0  # how often the peer has been asked for the top node since
    is_released: bool = False  # other peers may be asked for the nodes, but the answer is still accepted


@dataclass(slots=True)
class TransferSource:
    """A peer that may help the replica to catch up."""

    status: Status | None = None  # the peer's last STATUS
    batches_requested: bool = False  # the peer was asked for batches and has not answered yet
    batches_asked_ns: int | None = None  # monotonic: when it was asked; None once answered or considered lost
    batches_took_ns: int = 0  # how long the last answer took, or was awaited, since the replica fell behind
    was_useless: bool = False  # the last answer had no batch to execute
    compared: Seq = 0  # the last checkpoint at which the peer was asked why the states differ
    pace: Pace = field(default_factory=Pace)
    is_silent: bool = False  # the peer was probed and has not answered since
    is_excluded: bool = False  # the peer lied about the present target, or does not hold the target


class CatchUp:
    """The requesting side of catch-up, which fetches batches or a state from peers."""

    def __init__(self, context: ReplicaContext, state: IncomingState) -> None:
        self._context = context
        self._state = state
        thresholds = context.parameters.thresholds
        self._cheap_bytes = thresholds.transfer_cheap_bytes
        self._silence_max_ns = thresholds.transfer_lease_ns // 3  # after this a peer is asked again, whatever its pace
        others = [peer for peer in range(context.quorums.n) if peer != context.id]
        # The peers are ordered by when they were last asked for the state, least recently asked first.
        self._sources = {peer: TransferSource() for peer in others}
        self._queries: dict[ReplicaId, StateQuery] = {}  # by peer: the last query, until the answer arrives
        self._unanswered = 0  # the number of consecutive queries for batches that returned nothing
        self._awaited: ReplicaId | None = None  # the peer that was last asked for batches
        self._reported: Seq = 0  # how far a correct peer had executed at the last status timeout; 0 once a fetch helps
        self._turn = 0  # rotates among the peers that hold batches
        self._target: CheckpointCertificate | None = None  # the target of the state transfer in progress
        self._target_ns = 0  # when the target was set, monotonic
        self._timeouts = 0  # how many targets of this transfer timed out; each one doubles the timeout
        self._targets_gone = 0  # how many consecutive targets the peers no longer held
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
        """Store a peer's STATUS, and detect a lost query for batches.

        A peer answers in order, so a STATUS that arrives long after a query shows that the query was lost.
        """
        source = self._sources[sender]
        source.status = status
        if source.batches_asked_ns is not None:
            waited_ns = self._context.now_ns - source.batches_asked_ns
            if waited_ns >= max(self._context.parameters.status_interval_ns, 2 * source.batches_took_ns):
                source.batches_asked_ns = None
                source.batches_took_ns = waited_ns

    def _claims(self) -> list[Seq]:
        """Return how far each peer claims to have executed, highest claim first."""
        statuses = [source.status for source in self._sources.values()]
        return sorted((status.last_executed for status in statuses if status is not None), reverse=True)

    @property
    def executed_by_all(self) -> Seq:
        """The sequence number that every peer claims to have executed, or 0 until all peers have been heard."""
        claims = self._claims()
        return claims[-1] if claims and len(claims) == len(self._sources) else 0

    def behind(self, last_executed: Seq) -> bool:
        """Return whether any peer claims to have executed beyond ``last_executed``."""
        return any(claim > last_executed for claim in self._claims())

    def far_behind(self, last_executed: Seq, *, margin: int) -> bool:
        """Return whether a correct peer is over ``margin`` batches ahead, so a delay is not the primary's fault."""
        return self.transferring or self.executed_by_correct_peer() > last_executed + margin

    def check_lag(self, last_executed: Seq) -> bool:
        """Return whether the replica is still behind where a correct peer was one status interval ago.

        Call this once per interval.  Progress alone proves nothing: a faulty primary can feed the next primary one
        batch per interval while the other backups execute a whole window of expensive batches, which the next view
        would then have to wait for.
        """
        reported = self._reported
        self._reported = self.executed_by_correct_peer()
        if last_executed >= self._reported:  # stale timings would let a faulty peer delay the next catch-up
            for source in self._sources.values():
                source.batches_took_ns = 0
                source.was_useless = False
        return last_executed < reported

    def executed_by_correct_peer(self) -> Seq:
        """Return the highest sequence number that f + 1 peers claim to have executed."""
        claims = self._claims()
        weak = self._context.quorums.weak
        return claims[weak - 1] if len(claims) >= weak else 0

    # --- certified batches

    def ask_batches(self, last_executed: Seq, *, state_at: Seq) -> bool:
        """Ask a peer that claims to have the next batch, unless an earlier answer may still be on a slow link.

        The f + 1 best peers take turns, and each is given twice as long as answers usually take.  On fast links, that
        is less than a status interval.

        Returns False if no peer claims to have the batch, or if every other replica has been asked without success.
        ``state_at`` is the stable checkpoint.  If it is ahead of the replica, a state transfer is possible instead, so
        f + 1 peers must claim to have the batch.  Otherwise a faulty peer could prevent the state transfer by sending
        one batch at a time.
        """
        candidates = []
        for peer in sorted(self._sources):
            status = self._sources[peer].status
            if status is not None and status.last_executed > last_executed and status.oldest_batch <= last_executed + 1:
                candidates.append(peer)
        quorums = self._context.quorums
        sources = self._sources
        if len(candidates) < (quorums.weak if state_at > last_executed else 1):
            self._unanswered = 0
            return False
        free = [peer for peer in candidates if not self._owes_batches(peer, within_ns=self._silence_max_ns)]
        best = sorted(free, key=lambda peer: (sources[peer].was_useless, sources[peer].batches_took_ns))[: quorums.weak]
        if not best:
            return True
        peer = best[(self._turn + 1) % len(best)]
        took_ns = self._usual_ns(peer, lambda source: source.batches_took_ns)
        wait_max_ns = min(2 * took_ns, self._silence_max_ns)
        if self._awaited is not None and self._owes_batches(self._awaited, within_ns=wait_max_ns):
            return True
        if self._unanswered >= quorums.n - 1:
            self._unanswered = 0
            return False
        self._turn += 1
        self._unanswered += 1
        self._awaited = peer
        sources[peer].batches_asked_ns = self._context.now_ns
        self._ask_batches(peer, after=last_executed)
        return True

    def _owes_batches(self, peer: ReplicaId, *, within_ns: int) -> bool:
        asked_ns = self._sources[peer].batches_asked_ns
        return asked_ns is not None and self._context.now_ns < asked_ns + within_ns

    def _usual_ns(self, peer: ReplicaId, time_ns: Callable[[TransferSource], int]) -> int:
        """Estimate how long ``peer`` would take to answer instead of another peer.

        This is its own time or the (f + 1)-th shortest, whichever is longer.  As a result, f slow faulty peers cannot
        make a fast peer wait longer, and f fast faulty peers are not asked for everything that the correct peers are
        sending over slow links.
        """
        times_ns = sorted(map(time_ns, self._sources.values()))
        return max(time_ns(self._sources[peer]), times_ns[self._context.quorums.f])

    def compare_batches(self, peer: ReplicaId, checkpoint: Seq) -> None:
        """Ask a peer whose state differs at ``checkpoint`` for the COMMITs behind that state, once per checkpoint.

        If two correct replicas have different histories, more than f replicas are faulty and safety is already lost.
        The COMMITs then convict the replicas that committed both histories, when ``EquivocationDetector`` sees the
        answer.
        """
        if checkpoint > self._sources[peer].compared:
            self._sources[peer].compared = checkpoint
            self._ask_batches(peer, after=max(0, checkpoint - self._context.parameters.checkpoint_interval))

    def _ask_batches(self, peer: ReplicaId, *, after: Seq) -> None:
        self._sources[peer].batches_requested = True
        self._context.send(peer, FetchBatches(after))

    def on_batches(self, sender: ReplicaId, message: Batches, last_executed: Seq) -> list[CertifiedBatch]:
        """Handle a peer's answer, and return the proven batches that continue this replica's history."""
        source = self._sources[sender]
        if not source.batches_requested:
            self._context.reject(sender, message, Rejection.NOT_WANTED)
            return []
        if source.batches_asked_ns is not None:
            source.batches_took_ns = self._context.now_ns - source.batches_asked_ns
        source.batches_requested = False
        source.batches_asked_ns = None
        source.was_useless = True
        wanted: list[CertifiedBatch] = []
        for certified in message.batches:
            if not certified.commits or not self._context.quorums.proves_committed(certified):
                self._context.reject(sender, message, Rejection.BAD_CERTIFICATE)
                return []
            if certified.seq == last_executed + len(wanted) + 1:
                wanted.append(certified)
        if wanted:
            self._unanswered = self._reported = 0
            source.was_useless = False
        else:
            self._context.reject(sender, message, Rejection.STALE)
        return wanted

    # --- state transfer: the target

    def begin(self, target: CheckpointCertificate) -> None:
        """Start fetching the state of a stable checkpoint, keeping any nodes collected for an earlier target."""
        self._state.begin_sync(target.seq, target.root)
        self._set_target(target)

    def begin_replacement(self, target: CheckpointCertificate) -> Digest:
        """Start fetching the state that replaces a wrong local state, and return the local state's actual root."""
        root = self._state.begin_repair(target.seq, target.root)
        self._set_target(target)
        return root

    def _set_target(self, target: CheckpointCertificate) -> None:
        if self._target is None:
            self._since_ns = self._context.now_ns
            self._nodes_received = 0
            self._bytes_received = 0
        self._target = target
        self._queries = {}
        self._ask_all_sources()

    def _ask_all_sources(self) -> None:
        self._target_ns = self._context.now_ns
        for source in self._sources.values():
            source.is_excluded = False
        self._ask_nodes()

    def note_stable(self, certificate: CheckpointCertificate) -> None:
        """Remember a newly stable checkpoint if it is a milestone."""
        if certificate.seq % milestones(self._context.parameters) == 0:
            self._milestone = certificate

    def follow_checkpoints(self, newest: CheckpointCertificate, *, until: Seq) -> None:
        """Switch to each newer checkpoint until the target reaches ``until``, which the replica must reach anyway.

        An amnesiac's peers order batches up to H immediately, and fetching the changed blocks is cheaper than executing
        those batches.  H is two windows ahead, so the target changes only a few times.  A replica that is too slow for
        the newest checkpoints stops following them, because it has to stay with the milestone.
        """
        if self._target is None or self._targets_gone >= _TARGETS_GONE_MAX:
            return
        if self._target.seq < min(until, newest.seq):
            self.begin(newest)

    def retarget(self, newest: CheckpointCertificate, *, executed: Seq) -> None:
        """Switch to a newer checkpoint once so few useful sources are left that all of them may be faulty.

        Correct peers that have moved on answer without nodes, and a faulty peer that sends one node at a time could
        then hold the replica at the old target forever.  On the other hand, f faulty peers that answer without nodes
        must not be able to drive the replica from target to target.  The replica therefore first waits for the other
        peers' answers, for at most one timeout.  That timeout doubles each time, because the remaining peer may be a
        correct one on a slow link.
        """
        if self._target is None or not self._left_may_be_faulty:
            return
        waits = any(not self._sources[peer].is_silent for peer in self._queries)
        if self._context.now_ns >= self._retarget_ns:
            self._timeouts += 1
        elif waits or newest.seq <= self._target.seq:
            return
        self._targets_gone += 1
        # If the peers release target after target, they still have the last milestone.
        use_milestone = self._targets_gone >= _TARGETS_GONE_MAX and executed < self._milestone.seq != self._target.seq
        target = self._milestone if use_milestone else newest
        if target.seq == self._target.seq:
            self._ask_all_sources()
        else:
            self.begin(target)

    @property
    def _left_may_be_faulty(self) -> bool:
        """Whether all of the sources that can still help with the target may be faulty."""
        return sum(not source.is_excluded for source in self._sources.values()) <= self._context.quorums.f

    @property
    def _retarget_ns(self) -> int:
        parameters = self._context.parameters
        doublings = min(self._timeouts, parameters.timeout_doublings_max)
        return self._target_ns + (parameters.transfer_timeout_ns << doublings)

    def finished(self) -> CheckpointCertificate | None:
        """Adopt the fetched state if it is complete, and return its certificate.  Otherwise return None."""
        if self._target is None or not self._state.sync_complete():
            return None
        target = self._target
        self._note_progress(target)
        self._state.finish_sync()
        if target.seq % milestones(self._context.parameters):
            self._targets_gone = 0
        self._target = None
        self._timeouts = 0
        for source in self._sources.values():
            source.pace = Pace()
            source.is_silent = False
        self._queries = {}
        return target

    # --- state transfer: the nodes

    def on_state_chunk(self, sender: ReplicaId, chunk: StateChunk) -> None:
        """Handle nodes from a peer.  The first name shows whether they answer the query, a probe or an older query."""
        target = self._target
        query = self._queries.get(sender)
        if target is None or query is None or chunk.seq != target.seq:
            self._context.reject(sender, chunk, Rejection.NOT_WANTED)
            return
        accepted = [len(block) for name, block in chunk.nodes if self._state.accept_node(name, block)]
        self._nodes_received += len(accepted)
        self._bytes_received += sum(accepted)
        first = chunk.nodes[0][0] if chunk.nodes else None
        if first in (None, query.names[0]) or (first == _TOP and query.probes):
            self._end_query(sender, chunk)
        elif not accepted:  # a copy of an earlier answer: the current answer may still come
            self._context.reject(sender, chunk, Rejection.NOT_WANTED)
            return
        self._ask_nodes()
        self._state.collect_garbage()
        if not self._state.sync_complete():
            self._note_progress(target)

    def _end_query(self, sender: ReplicaId, chunk: StateChunk) -> None:
        """Finish a query, and exclude the source unless it sent a valid first node.

        This prevents a faulty peer from holding back a single node.
        """
        source = self._sources[sender]
        query = self._queries.pop(sender)
        self._release(query)
        source.is_silent = False
        if not chunk.nodes or self._state.wants_node(chunk.nodes[0][0]):
            source.is_excluded = True
            self._context.reject(sender, chunk, Rejection.NOT_WANTED)
        elif query.probes and chunk.nodes[0][0] == _TOP:  # a peer answers in order, so the query may have been lost
            source.pace.bytes_max = 0
        else:
            source.pace.on_answer(
                sum([len(block) for _, block in chunk.nodes]),
                self._context.now_ns - query.asked_ns,
                is_whole=len(chunk.nodes) >= len(query.names),
                aim_ns=self._context.parameters.transfer_timeout_ns // 2,
                is_small=query.size <= self._cheap_bytes,
            )

    def _note_progress(self, target: CheckpointCertificate) -> None:
        _, wanted = self._state.sync_progress()
        received = self._nodes_received
        size = self._bytes_received
        self._context.note(effects.CatchingUp(target.seq, received, size, wanted, self._since_ns))

    @property
    def deadline_ns(self) -> int | None:
        """The monotonic time at which the next query or the target becomes overdue, or None if nothing is pending."""
        if self._target is None:
            return None
        due = [self._probe_ns(peer) for peer in self._queries]
        if owed := self._owed():
            due += [owed[0].asked_ns + self._wait_max_ns(peer) for peer in self._idle()]
        if self._left_may_be_faulty:
            due.append(self._retarget_ns)
        return min(due, default=None)

    def on_timeout(self) -> None:
        """Ask idle peers for overdue nodes, and probe the peers that do not answer.

        A probe asks for the top node.  It is small, reveals whether the query was lost, and renews our lease at the
        peer.
        """
        if self._target is None:
            return
        for peer, query in self._queries.items():
            if self._probe_ns(peer) <= self._context.now_ns:
                query.probed_ns = self._context.now_ns
                query.probes += 1
                self._sources[peer].is_silent = True
                self._context.send(peer, FetchState(self._target.seq, (_TOP,)))
        self._ask_nodes()

    def _probe_ns(self, peer: ReplicaId) -> int:
        query = self._queries[peer]
        parameters = self._context.parameters
        wait_ns = max(parameters.transfer_timeout_ns, 2 * self._sources[peer].pace.slowest_ns)
        return query.probed_ns + min(wait_ns << min(query.probes, 3), self._silence_max_ns)

    def _wait_max_ns(self, peer: ReplicaId) -> int:
        """Return how long to wait for another peer's nodes before asking ``peer``.  It is capped because of pauses."""
        took_ns = min(self._usual_ns(peer, lambda source: source.pace.slowest_ns), self._silence_max_ns)
        return max(self._context.parameters.transfer_timeout_ns, 2 * took_ns)

    def _idle(self) -> list[ReplicaId]:
        return [peer for peer, source in self._sources.items() if not source.is_excluded and peer not in self._queries]

    def _owed(self) -> list[StateQuery]:
        """Return the queries whose nodes have not been released to other peers, oldest first."""
        return [query for query in self._queries.values() if not query.is_released]

    def _release(self, query: StateQuery) -> None:
        if not query.is_released:
            query.is_released = True
            self._state.requeue_nodes(query.names)

    def _ask_nodes(self) -> None:
        """Keep one query outstanding with each useful peer, for different nodes and sized to that peer's pace.

        A node is requested from a second peer only if it is overdue, or if doing so is cheap and that peer has nothing
        else to send.  A silent faulty peer therefore delays a transfer by one timeout, and is asked for little after
        that.
        """
        target = self._target
        now_ns = self._context.now_ns
        if target is None:
            return
        for peer in self._idle():
            overdue_ns = now_ns - self._wait_max_ns(peer)
            for query in self._owed():
                if query.asked_ns <= overdue_ns:
                    self._release(query)
            sizes = self._missing_for(peer)
            if not sizes:
                for query in self._owed():
                    if query.size <= self._cheap_bytes:
                        self._release(query)
                sizes = self._missing_for(peer)
            if sizes:
                self._queries[peer] = query = StateQuery(tuple(sizes), sum(sizes.values()), now_ns, now_ns)
                self._sources[peer] = self._sources.pop(peer)  # move the peer to the back of the line
                self._context.send(peer, FetchState(target.seq, query.names))

    def _missing_for(self, peer: ReplicaId) -> dict[bytes, int]:
        parameters = self._context.parameters
        bytes_max = min(max(self._sources[peer].pace.bytes_max, self._cheap_bytes), parameters.transfer_bytes_max)
        return self._state.missing_nodes(parameters.transfer_nodes_max, bytes_max)


class StateServer:
    """The serving side of state transfer, which answers from the checkpoints that the state still holds."""

    def __init__(self, context: ReplicaContext, checkpoints: CheckpointTrees) -> None:
        self._context = context
        self._checkpoints = checkpoints
        self._thresholds = context.parameters.thresholds
        # By reader, with one entry for all backups: the checkpoint that is read, and the lease's end, monotonic.
        self._leases: dict[int, tuple[Seq, int]] = {}
        self._replaced_ns: dict[Seq, int] = {}  # since when each checkpoint is kept below the stable one, monotonic
        self._stable: Seq = 0  # the argument of the last call to `release`
        self._behind_until_ns = 0  # a peer that claims to be behind counts as behind until then, monotonic

    def on_status(self, status: Status) -> None:
        """Note whether a peer is behind its own stable checkpoint, in which case it will have to fetch a state."""
        if status.last_executed < status.stable:
            self._behind_until_ns = self._context.now_ns + self._thresholds.transfer_lease_ns

    def on_fetch_state(self, sender: ReplicaId, message: FetchState) -> None:
        self._context.send(sender, self._answer(sender, message))

    def on_backup(self, message: FetchState) -> StateChunk:
        """Answer an administrator who is taking a backup.  All administrators share the lease on one checkpoint."""
        return self._answer(_BACKUP, message)

    def _answer(self, reader: int, message: FetchState) -> StateChunk:
        names = message.names[: self._context.parameters.transfer_nodes_max]
        nodes = self._checkpoints.read_nodes(message.seq, names, self._context.parameters.transfer_bytes_max)
        if nodes:
            self._leases[reader] = (message.seq, self._context.now_ns + self._thresholds.transfer_lease_ns)
        return StateChunk(message.seq, tuple(nodes or ()))

    def release(self, stable: Seq) -> None:
        """Release the checkpoints below ``stable``, except those being read and a milestone for lagging peers."""
        self._stable = stable
        now_ns = self._context.now_ns
        self._leases = {reader: lease for reader, lease in self._leases.items() if lease[1] > now_ns}
        keep = {seq for seq, _ in self._leases.values()}
        if now_ns < self._behind_until_ns:
            keep.add(stable - stable % milestones(self._context.parameters))
        self._replaced_ns = {seq: self._replaced_ns.get(seq, now_ns) for seq in sorted(keep) if seq < stable}
        age_max_ns = self._thresholds.transfer_age_max_ns
        young = [seq for seq, since_ns in self._replaced_ns.items() if now_ns < since_ns + age_max_ns]
        self._checkpoints.release_below(stable, keep=frozenset(young))

    def release_expired(self) -> None:
        """Release the kept checkpoints that have expired, since an idle cluster takes no new checkpoint to do so."""
        if self._replaced_ns:
            self.release(self._stable)


def milestones(parameters: Parameters) -> int:
    """Return the distance between two milestones, in sequence numbers.

    While a replica is behind, its peers also keep the last milestone.  Otherwise a replica that needs longer to fetch a
    state than the time between two checkpoints would never find one to fetch.
    """
    return parameters.thresholds.milestone_intervals * parameters.checkpoint_interval


class StateReplacement:
    """Tracks the replacement of a wrong local state.  The replica gives up if the state soon goes wrong again."""

    def __init__(self, parameters: Parameters) -> None:
        self._soon = parameters.thresholds.repair_intervals * parameters.checkpoint_interval
        self.under_way = False
        self.must_stop = False  # the replica has to stop
        self.seq: Seq = 0  # the checkpoint at which the last replacement began
        self.last: Seq | None = None  # the checkpoint of the last completed replacement

    def begin(self, stable: Seq) -> bool:
        """Start replacing the state, or return False if the replica must stop because no other state would help."""
        self.under_way = True
        self.seq = stable
        self.must_stop = stable == 0 or (self.last is not None and stable - self.last <= self._soon)
        return not self.must_stop

    def await_checkpoint(self) -> None:
        """Wait for a stable checkpoint, because the initial state of a restored cluster is missing here.

        Peers can only serve a later state.
        """
        self.under_way = True

    def done(self, seq: Seq) -> None:
        """Note that the replica has adopted the state of certified checkpoint ``seq``."""
        self.under_way = False
        self.last = seq
