"""Detects a primary that delays requests, but not long enough to cause a timeout.

A backup measures two things.  The *turn-around* of a request is the time from when the backup relays it to the primary
until a proposal arrives.  The *commit time* of a batch is the time from its PRE-PREPARE to its execution.  That covers
two all-to-all exchanges of votes, each with a disk sync, and nothing that depends on the primary.  If turn-arounds
repeatedly exceed both four times the recent commit time and a quarter of the request timeout, the primary is delaying
requests.  Only small requests are measured.  A correct primary puts these into its next batch, so a request that a
batch leaves out is considered to be still waiting.

A turn-around can be measured only when a client sends its request to all replicas simultaneously, which every client
does for a sample of its requests (see ``bft.client.protocol.primary_probe``).

A backup that finds the primary slow only sends a complaint (see `complaints`).

None of the following is held against a correct primary:

- A slow network or slow disks, because commits take longer too.
- The backup's own slowness, because a proposal is timed when it is read from the connection, however long it then
  waits here.
- Load, because a relay bypasses the primary's queues, and nothing is judged while more relays are waiting than fit in a
  batch.
- A saturated link, because timing restarts after a message that took a long time to receive.
- Message loss, which makes some turn-arounds long.  One short turn-around outweighs two long ones, and each request is
  counted only once.
- A client that sends late or to only some replicas, because this does not make any turn-around longer.
- f faulty backups that vote immediately, because a commit needs a quorum and so still waits for correct replicas.
- A cluster in which no primary is fast enough.  Every view change for slowness doubles the tolerance, and it is halved
  again only after many short turn-arounds.

None of the following saves a slow primary:

- Sending batches late to this backup.  The other backups have voted by then, so the commit looks faster, not slower.
- Sending batches out of order.  A batch that waits for an earlier one is not timed, and the slowest quarter of the
  commit times is ignored.
- Flooding the backup with other messages before the proposal.  A commit is timed from when the backup handles the
  proposal.
- Serving some clients immediately.  A batch that leaves out an overdue request is not counted as prompt.

The detector misses a primary that sends its bytes as slowly as a saturated link would, or that delays individual
requests among many prompt ones.  It can only end a view earlier than a timeout would; the bound on delay relies on the
timers alone.

Deviation (§4.4): in the paper, only the timeout makes a backup suspect the primary.  Prime (Amir et al. 2011) measures
the network with pings, whereas this detector uses the votes that are sent anyway.
"""

from __future__ import annotations

from collections import deque

from bft.core.context import ReplicaContext
from bft.core.events import Received
from bft.core.liveness.pending_requests import PendingRequests
from bft.protocol.messages import Batch, Seq

_TIMES_A_COMMIT = 4
_TIMEOUT_FRACTION = 4  # a turn-around below this fraction of the request timeout is never considered long
_RELAXED_MAX = 6


class SlowPrimaryDetector:
    """A backup's measurements of the primary's speed.  All times are in nanoseconds on the monotonic clock."""

    def __init__(self, context: ReplicaContext, pending: PendingRequests) -> None:
        self._context = context
        self._pending = pending
        self._thresholds = context.parameters.thresholds
        self._commits: deque[int] = deque(maxlen=self._thresholds.commits_measured)  # the recent commit times
        self._accepted_ns: dict[Seq, int | None] = {}  # for batches in flight; None if an earlier batch was missing
        self._executed: Seq = 0
        self._long = 0
        self._short = 0
        self._relaxed = 0
        self._from_ns = 0  # turn-arounds are measured from this time at the earliest
        self._arrived_ns = 0  # when the current message was read from the connection

    @property
    def _least_ns(self) -> int:
        parameters = self._context.parameters
        return max(parameters.request_timeout_ns, parameters.timeout_min_ns) // _TIMEOUT_FRACTION

    @property
    def tolerated_ns(self) -> int | None:
        """The longest turn-around that is not held against the primary, or None until enough commits are measured."""
        if len(self._commits) < self._thresholds.commits_measured // 2:
            return None
        upper_quartile = sorted(self._commits)[3 * len(self._commits) // 4]
        return max(self._least_ns, _TIMES_A_COMMIT * upper_quartile) << self._relaxed

    @property
    def is_slow(self) -> bool:
        """Whether the primary has been slow so often that the backup should complain."""
        return self._long >= self._thresholds.late_proposals

    def restart(self) -> None:
        """Restart the measurements so that the primary is not blamed for any delay up to now."""
        self._from_ns = self._context.now_ns

    def on_message(self, received: Received) -> None:
        """Note the arrival time of a message from the primary.  Call this before handling the message."""
        self._arrived_ns = self._context.now_ns if received.arrived_ns is None else received.arrived_ns
        if 4 * received.receiving_ns > self._least_ns:
            self.restart()

    def on_proposal(self, seq: Seq, batch: Batch) -> None:
        """Measure the turn-around of an accepted proposal, and start timing its commit."""
        if seq <= self._executed:
            return  # catch-up has already executed the batch, so there is nothing to measure
        in_turn = all(earlier in self._accepted_ns for earlier in range(self._executed + 1, seq))
        if self._pending.timers.running:
            self._judge(batch, in_turn=in_turn)
        # A batch that waits for an earlier batch is not timed, because the primary controls that wait.
        self._accepted_ns[seq] = self._context.now_ns if in_turn else None

    def _judge(self, batch: Batch, *, in_turn: bool) -> None:
        """Count the primary as late if a request that was relayed long ago is proposed only now, or still left out.

        ``in_turn`` means that no earlier proposal is missing here, so a request that ``batch`` leaves out has not been
        proposed at all.
        """
        here = {request.message.id for request in batch.requests}
        running = self._pending.timers.running
        timers = {key: timer for key, timer in running.items() if timer.estimate.is_small and not timer.was_proposed}
        proposed = [timer for key, timer in timers.items() if key in here]
        for timer in proposed:
            timer.was_proposed = True
        tolerated_ns = self.tolerated_ns
        if tolerated_ns is None or self._arrived_ns - self._from_ns <= tolerated_ns:
            return
        if len(timers) > self._context.parameters.batch_requests_max:
            return  # no primary could have put them all into this batch
        judged = timers.values() if in_turn else proposed
        late = [timer for timer in judged if timer.started_ns <= self._arrived_ns - tolerated_ns]
        if not all(timer.was_blamed for timer in late):
            for timer in late:
                timer.was_blamed = True
            self._count(late=True)
        elif in_turn and proposed and not late:
            self._count(late=False)

    def on_executed(self, seq: Seq) -> None:
        """Record the commit time of a batch that was executed, either in the current view or during catch-up."""
        accepted_ns = self._accepted_ns.get(seq)
        if accepted_ns is not None:
            self._commits.append(self._context.now_ns - accepted_ns)
        self._executed = seq
        self.forget_until(seq)

    def forget_until(self, seq: Seq) -> None:
        """Stop timing the batches up to ``seq``, because they are executed or a stable checkpoint has passed them."""
        self._accepted_ns = {later: at_ns for later, at_ns in self._accepted_ns.items() if later > seq}

    def leave_view(self, *, as_slow: bool) -> None:
        """Reset the counts, and tolerate more delay if this replica found the last primary slow."""
        self._accepted_ns.clear()
        self._long = self._short = 0
        if as_slow:
            self._relaxed = min(self._relaxed + 1, _RELAXED_MAX)

    def _count(self, *, late: bool) -> None:
        if late:
            self._long += 1
        else:
            self._long = max(0, self._long - 2)
            self._short += 1
        if self._short >= self._thresholds.prompt_proposals:
            self._short = 0
            self._relaxed = max(0, self._relaxed - 1)
