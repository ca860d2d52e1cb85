"""Finds a primary that delays requests, but not long enough for a timeout.

A backup measures two things.  The *turn-around* of a request runs from the moment when the backup relayed it to the
primary until a proposal arrives.  The *commit time* of a batch runs from the PRE-PREPARE to the execution: two
exchanges of votes among all, with a sync of the disk each, and nothing that needs the primary.  If the turn-arounds are
again and again longer than four recent commit times and than a quarter of the request timeout, the primary delays
requests.  Only small requests are measured.  A correct primary puts them into its next batch, so a request that a batch
leaves out counts as still waiting.

A turn-around can be measured only when a client sends to all replicas at once; each client does so with some requests
(``bft.client.protocol.primary_probe``).

A backup that finds the primary slow only complains (`complaints`).

The following do not count against a correct primary:

- a slow network or slow disks: commits take longer too;
- the backup's own slowness: a proposal counts from the read on the connection, however long it then waits here;
- load: a relay waits for no queue at the primary, and nothing is judged while more relays wait than a batch holds;
- a full link: the time begins anew after a message that took long to come in;
- loss, which makes some turn-arounds long: a short turn-around outweighs two long ones, and each request counts once;
- a client that sends late, or to some replicas only: no turn-around gets longer;
- f faulty backups that vote at once: a commit needs a quorum, and so still waits for correct replicas;
- a cluster in which no primary is fast enough: every view change for slowness doubles the tolerance, and only many
  short turn-arounds halve it again.

The following do not save a slow primary:

- batches sent late to the backup: the other backups have voted by then, so the commit seems quick and not slow;
- batches out of order: a batch that waits for an earlier one is not timed, and the slowest quarter is set aside;
- a flood of other messages before the proposal: a commit is timed from when the backup looked at the proposal;
- clients that the primary serves at once: a batch that leaves out an overdue request does not count as prompt.

Not found: a primary that sends its bytes as slowly as a full link would, or that delays single requests among many
prompt ones.  The detector can only end a view earlier than a timeout; the bound needs only the timers.

Deviation (§4.4): in the paper the timeout alone makes a backup suspect the primary.  Prime (Amir et al. 2011) measures
the network with pings; here the votes that are sent anyway are the measure.
"""

from __future__ import annotations

from collections import deque

from bft.core.context import ReplicaContext
from bft.core.events import Received
from bft.core.liveness.pending_requests import PendingRequests
from bft.protocol.messages import Batch, Seq

_TIMES_A_COMMIT = 4
_TIMEOUT_FRACTION = 4  # a turn-around below such a fraction of the request timeout is never long
_RELAXED_MAX = 6


class SlowPrimaryDetector:
    """A backup's measurements; all times monotonic, in nanoseconds."""

    def __init__(self, context: ReplicaContext, pending: PendingRequests) -> None:
        self._context = context
        self._pending = pending
        self._thresholds = context.parameters.thresholds
        self._commits: deque[int] = deque(maxlen=self._thresholds.commits_measured)  # each from the PRE-PREPARE
        self._accepted_ns: dict[Seq, int | None] = {}  # of batches in flight; None: an earlier batch was missing
        self._executed: Seq = 0
        self._long = 0
        self._short = 0
        self._relaxed = 0
        self._from_ns = 0  # turn-arounds count from here at the earliest
        self._arrived_ns = 0  # when the current message was read from the connection

    @property
    def _least_ns(self) -> int:
        parameters = self._context.parameters
        return max(parameters.request_timeout_ns, parameters.timeout_min_ns) // _TIMEOUT_FRACTION

    @property
    def tolerated_ns(self) -> int | None:
        """The longest turn-around that is not held against the primary; None while too little is known."""
        if len(self._commits) < self._thresholds.commits_measured // 2:
            return None
        upper_quartile = sorted(self._commits)[3 * len(self._commits) // 4]
        return max(self._least_ns, _TIMES_A_COMMIT * upper_quartile) << self._relaxed

    @property
    def is_slow(self) -> bool:
        """Whether the primary was slow again and again, so that the backup complains."""
        return self._long >= self._thresholds.late_proposals

    def restart(self) -> None:
        """The primary is not to blame for any delay so far."""
        self._from_ns = self._context.now_ns

    def on_message(self, received: Received) -> None:
        """The replica is about to handle a message of the primary."""
        self._arrived_ns = self._context.now_ns if received.arrived_ns is None else received.arrived_ns
        if 4 * received.receiving_ns > self._least_ns:
            self.restart()

    def on_proposal(self, seq: Seq, batch: Batch) -> None:
        """A proposal was accepted."""
        if seq <= self._executed:
            return  # the proposal came after catch-up had executed the batch, and measures nothing
        in_turn = all(earlier in self._accepted_ns for earlier in range(self._executed + 1, seq))
        if self._pending.timers.running:
            self._judge(batch, in_turn=in_turn)
        # A batch that waits for an earlier batch is not timed: the primary controls that wait.
        self._accepted_ns[seq] = self._context.now_ns if in_turn else None

    def _judge(self, batch: Batch, *, in_turn: bool) -> None:
        """The primary is late if a request that was relayed long ago is proposed only now, or is still left out.

        ``in_turn``: no earlier proposal is missing here, so a request that ``batch`` leaves out is in no proposal.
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
        """A batch was executed, in the current view or by catch-up."""
        accepted_ns = self._accepted_ns.get(seq)
        if accepted_ns is not None:
            self._commits.append(self._context.now_ns - accepted_ns)
        self._executed = seq
        # Earlier entries go too, because state transfer passes over some batches.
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
