"""Lets f backups stand by while a batch commits sooner without them.

A batch needs the votes of n - f replicas.  The others cost time wherever replicas share cores, disks or links.  So the
primary may leave the f backups that would lead last out of a batch: with replica 0 as primary, replica 3.  A *standby*
then gets neither the proposal nor the votes.  It fetches the batches with their COMMITs, several at a time.

Only the primary decides (``StandbyPolicy``).  The backups follow what the standbys do (``Standbys``).

Deviation (§4.2): in the paper every message goes to all.  This is as safe, because the network may lose these messages
anyway.  Quorums, votes and the view change are the paper's.  Distler, Cachin and Kapitza keep f replicas passive too
("Resource-efficient Byzantine fault tolerance", 2016), and need a protocol to wake them; here the proposal does.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from msgspec import Struct

from bft.core.context import Context, CurrentView
from bft.core.messages import Batch, Commit, Prepare, ReplicaId, Seq, Status
from bft.core.ordering import Ordering

_WITH_ALL_PART = 16  # of the batches between two checkpoints, all replicas take part in the last 1 / 16
_REPORTED_PART = 40  # a backup reports a COMMIT for which it waited longer than this part of a status interval
_BATCH_BYTES_MAX = 1 << 16  # to serve larger batches would take more of the time than a peer may ask for
# In units of the usual time.
_STAKE = 4.0
_SAVINGS_MAX = 32.0
_INCOME = 1 / 64  # for a batch of all replicas: so much time a cluster loses where standing by does not pay
_TIMES_THE_FIRST_PREPARE = 6  # the usual time of a batch at most


class Standbys:
    """The standbys of the current view, and whether this replica, as a backup, sends them its votes."""

    def __init__(self, context: Context, current: CurrentView, ordering: Ordering) -> None:
        self._context = context
        self._current = current
        self._ordering = ordering
        parameters = context.parameters
        # A client of a cluster with fast reads waits for a quorum of replies, and a faulty replica may send none.
        self.are_allowed = parameters.standby and not parameters.fast_reads and context.quorums.f > 0
        self.with_all = max(1, parameters.checkpoint_interval // _WITH_ALL_PART)  # batches before each checkpoint
        self.replicas: tuple[ReplicaId, ...] = ()
        self.laggards: set[ReplicaId] = set()  # all peers that say that they are far behind
        self._span = max(2, self.with_all // 2)  # after its PREPARE a standby gets our votes on so many batches
        self._present_until: dict[ReplicaId, Seq] = {}
        self._latest: Seq = 0  # the highest sequence number that the primary has proposed to us
        self.enter_view()

    def enter_view(self) -> None:
        """All replicas take part in the first batches of a view."""
        quorums = self._context.quorums
        self.replicas = tuple([quorums.primary(self._current.view - 1 - place) for place in range(quorums.f)])
        self._latest = self._ordering.next_seq - 1
        leaves_out = self.are_allowed and self._context.id not in self.replicas
        self._present_until = dict.fromkeys(self.replicas if leaves_out else (), self._latest + 2 * self._span)

    def needs_all(self, seq: Seq) -> bool:
        """Whether the batch comes shortly before a checkpoint, which then becomes stable without a wait for a fetch."""
        return -seq % self._context.parameters.checkpoint_interval < self.with_all

    def on_status(self, sender: ReplicaId, status: Status, *, last_executed: Seq) -> None:
        if status.last_executed + self._context.parameters.checkpoint_interval // 2 < last_executed:
            self.laggards.add(sender)
        else:
            self.laggards.discard(sender)

    # --- as a backup that is needed

    def on_proposal(self, seq: Seq) -> tuple[ReplicaId, ...]:
        """Returns the standbys that get our votes on this batch only when they have sent their PREPARE."""
        self._latest = max(self._latest, seq)
        if self.needs_all(seq):
            return ()
        return tuple([peer for peer, until in self._present_until.items() if seq > until and peer not in self.laggards])

    def on_prepare(self, sender: ReplicaId) -> None:
        """A standby that takes part, however late, will probably take part in the next batches."""
        if sender in self._present_until:
            self._present_until[sender] = self._latest + self._span

    def waits_for(self, vote: Prepare | Commit) -> bool:
        """Whether this vote would show that a standby still takes part, shortly before we stop sending it ours."""
        until = self._present_until.get(vote.replica)
        return until is not None and until <= self._latest + 1 and type(vote) is Prepare

    def is_late(self, seq: Seq) -> bool:
        """Whether to tell the primary that this batch is executed only now; see ``StandbyPolicy.on_status``."""
        slot = self._ordering.log.get(seq)
        reported_ns = self._context.parameters.status_interval_ns // _REPORTED_PART
        if slot is None or self._context.now_ns <= slot.prepared_ns + reported_ns:
            return False
        is_needed = bool(self._present_until) and self._context.id in slot.commits and not self._ordering.is_primary
        return is_needed and not all(map(slot.has_vote_of, self.replicas))

    # --- as a standby

    def fetches_from(self, peer: ReplicaId, *, last_executed: Seq) -> bool:
        """Whether this replica is a standby that is left out of the next batch, and the peer is the primary.

        A standby that is far behind catches up like every laggard, so that a faulty primary cannot feed it slowly.
        """
        log, me = self._ordering.log, self._context.id
        if me not in self.replicas or peer != self._context.quorums.primary(self._current.view):
            return False
        slot = log.get(last_executed + 1)
        is_near = log.low - last_executed < self._context.parameters.checkpoint_interval
        return is_near and (slot is None or me not in slot.prepares)


class _Measured(NamedTuple):
    """A batch in which all replicas took part."""

    took_ns: int  # from its proposal to its execution
    quickest: set[ReplicaId]  # the replicas that had voted by then


class _Timed(Struct, gc=False):
    """A batch without the standbys."""

    seq: Seq
    usual_ns: int
    proposed_ns: int
    executed_ns: int = 0


class StandbyPolicy:
    """When the primary leaves the standbys out; all times monotonic, in nanoseconds.

    Without the standbys every other replica is needed, so a faulty one could delay each batch.  Therefore the primary
    keeps an account, in units of the *usual time*, which the latest batches of all replicas took:

    1. It takes a stake from its savings and leaves the standbys out.
    2. A quicker batch adds to the stake, and what exceeds the stake is saved.  A slower batch takes from it.
    3. When the stake is used up, the primary recalls the standbys: it sends them the proposals in flight.
    4. The savings grow a little with every batch of all replicas, so that the primary tries again now and then.
    """

    def __init__(self, context: Context, ordering: Ordering, standbys: Standbys, status: Callable[[], Status]) -> None:
        self._context = context
        self._ordering = ordering
        self._standbys = standbys
        self._status = status
        self.batches = 0  # that were executed without the standbys
        self._savings = _SAVINGS_MAX / 2
        self._stake = 0.0  # 0: all replicas take part
        self._usual_ns = 0
        self._measured: deque[_Measured] = deque(maxlen=standbys.with_all)
        self._with_all: dict[Seq, int] = {}  # when each batch in flight was proposed
        self._without: dict[Seq, _Timed] = {}  # in flight, ascending
        self._executed: deque[_Timed] = deque(maxlen=context.parameters.window)
        self._untold = 0  # batches that were executed since we last told the standbys to fetch

    def leave_view(self) -> None:
        self._end()
        self._with_all.clear()
        self._executed.clear()
        self._untold = 0

    def choose(self, batch: Batch) -> tuple[ReplicaId, ...]:
        """The replicas to leave out of the batch that is proposed next."""
        standbys, seq = self._standbys, self._ordering.next_seq
        if not standbys.are_allowed:
            return ()
        is_suitable = bool(batch.requests) and batch.size <= _BATCH_BYTES_MAX and not standbys.needs_all(seq)
        if not is_suitable or standbys.laggards or self._context.guilty.replicas:
            if self._stake:
                self._save(self._stake_left())
                self.recall()
        elif not self._stake and self._savings >= _STAKE and len(self._measured) == standbys.with_all:
            self._begin()
        if not self._stake:
            self._with_all[seq] = self._context.now_ns
            return ()
        self._without[seq] = _Timed(seq, self._usual_ns, self._context.now_ns)
        return standbys.replicas

    def _begin(self) -> None:
        """Leave the standbys out, unless they were always quicker than another replica, which may be down."""
        quickest = set(self._standbys.replicas).union(*[measured.quickest for measured in self._measured])
        usual_ns = sorted([measured.took_ns for measured in self._measured])[len(self._measured) // 2]
        is_brief = 0 < usual_ns <= self._context.parameters.status_interval_ns  # otherwise we repeat it to all
        if is_brief and len(quickest) == self._context.quorums.n:
            self._savings -= _STAKE
            self._stake, self._usual_ns = _STAKE, usual_ns

    def on_prepare(self, seq: Seq) -> bool:
        """The first PREPARE tells how dear a batch is, and no faulty replica can delay it; True if it is cheaper.

        Otherwise a faulty client could make the measured batches dear, and a faulty backup all later ones as slow.
        """
        timed = self._without.get(seq)
        if timed is None:
            return False
        bound_ns = _TIMES_THE_FIRST_PREPARE * max(1, self._context.now_ns - timed.proposed_ns)
        if timed.usual_ns <= bound_ns:
            return False
        timed.usual_ns = bound_ns
        return True

    def on_executed(self, seq: Seq) -> None:
        """Note what a batch of ours took."""
        now_ns = self._context.now_ns
        if (timed := self._without.pop(seq, None)) is not None:
            self.batches += 1
            timed.executed_ns = now_ns
            self._executed.append(timed)
            self._untold += 1
            stake = self._stake + 1 - (now_ns - timed.proposed_ns) / timed.usual_ns
            self._stake = min(stake, _STAKE)
            self._save(stake - self._stake)
            if stake <= 0:
                self.recall()
            elif self._untold >= 4 * self._standbys.with_all:  # batches are too quick for the regular STATUS
                self._tell()
        elif (proposed_ns := self._with_all.pop(seq, None)) is not None and (slot := self._ordering.log.get(seq)):
            self._measured.append(_Measured(now_ns - proposed_ns, {*slot.prepares, *slot.commits}))
            self._save(_INCOME)
            if self._with_all:  # state transfer passes over some
                self._with_all = {later: at_ns for later, at_ns in self._with_all.items() if later > seq}

    def on_status(self, sender: ReplicaId, status: Status, *, arrived_ns: int) -> None:
        """Recall the standbys if a needed backup executes late, and pay for the delay from the savings.

        Example: replica 2 is faulty.  It sends its COMMITs to replica 1 late, and no replies.  The client then has only
        the primary's reply, although every batch is quick here.
        """
        if sender in self._standbys.replicas or not self._executed or self._executed[-1].seq <= status.last_executed:
            return
        lacked = next(timed for timed in self._executed if timed.seq > status.last_executed)
        late_ns = min(arrived_ns - lacked.executed_ns, 2 * self._context.parameters.status_interval_ns)
        if late_ns > lacked.usual_ns:
            self._save(-late_ns / self._usual_ns)
            self._executed.clear()  # each delay counts once
            self.recall()

    def on_told(self) -> None:
        """A STATUS of ours has left, on which the standbys fetch what they lack."""
        self._untold = 0

    @property
    def overdue_ns(self) -> int | None:
        """When the oldest batch in flight will have used up the stake; then ``recall`` is due."""
        for oldest in self._without.values():
            return oldest.proposed_ns + int((1 + self._stake) * oldest.usual_ns)
        return None

    def recall(self) -> None:
        """All replicas take part again, also in the batches in flight."""
        for seq in self._without:
            if (slot := self._ordering.log.get(seq)) is not None:
                self._ordering.include(slot, slot.left_out)
        self._end()
        if self._untold:
            self._tell()

    # --- inner workings

    def _stake_left(self) -> float:
        """The stake, less what the oldest batch in flight has lost so far."""
        for oldest in self._without.values():
            lost = (self._context.now_ns - oldest.proposed_ns) / oldest.usual_ns - 1
            return self._stake - min(max(0, lost), self._stake)
        return self._stake

    def _save(self, amount: float) -> None:
        self._savings = min(self._savings + amount, _SAVINGS_MAX)

    def _end(self) -> None:
        self._stake = 0.0
        self._without.clear()
        self._measured.clear()

    def _tell(self) -> None:
        self.on_told()
        for replica in self._standbys.replicas:
            self._context.send(replica, self._status())
