"""Finds a primary that delays requests, but not long enough for a timeout.

A backup measures two things.  The *turn-around* of a request runs from the moment when the backup relayed the request
to the primary until a proposal arrives.  The *commit time* of a batch runs from the PRE-PREPARE to the execution: two
exchanges of votes among all, with a sync of the disk each, and nothing that needs the primary.  If the turn-arounds are
a multiple of recent commit times again and again, the primary delays requests.  A correct primary leaves a request out
only if the batch is full or the client exceeded its fair share.  So any other request that a batch leaves out counts as
still waiting.

A turn-around can be measured only when a client sends to all replicas at once; each client does so with some requests
(``bft.client.protocol.primary_probe``).

The following do not depose a correct primary:

- a slow network or slow disks: commits take longer too;
- the backup's own slowness: a proposal counts from the read on the connection, however long the proposal waits here;
- load: full batches are not judged, and the time begins with the relay, which a flood delays;
- loss, which makes some turn-arounds long: a short turn-around outweighs two long, and each request counts once;
- a client that sends late, or to some replicas only: no turn-around gets longer;
- f faulty backups that vote at once: a commit needs a quorum, and so still waits for correct replicas;
- a cluster in which no primary is fast enough: every view change for slowness doubles the tolerance, and only many
  short turn-arounds halve the tolerance again.

The following do not save a slow primary:

- batches sent late to the backup: the other backups have voted by then, so the commit seems quick and not slow;
- batches out of order: a batch that waits for an earlier batch is not timed, and the slowest quarter is set aside;
- a flood of other messages before the proposal: a commit is timed from when the backup looked at the proposal;
- clients that the primary serves at once: a batch that leaves out an overdue request does not count as prompt.

Not found: a primary that fills every batch with the help of colluding clients, or that delays single requests among
many prompt requests.  Only the request timeout finds such a primary.

Deviation (§4.4): in the paper the timeout alone makes a backup suspect the primary.  Prime (Amir et al. 2011) measures
the network with pings; here the votes that are sent anyway are the measure.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from bft.core.context import ReplicaContext
from bft.protocol.messages import Authenticated, Request, Seq
from bft.scheduling.request_pool import RequestPool

_COMMITS_KEPT = 16
_LATE_TO_SUSPECT = 8  # long turn-arounds, less two for each short turn-around
_TIMES_A_COMMIT = 4
_TIMEOUT_FRACTION = 8  # a turn-around below such a fraction of the request timeout is never long
_RELAXED_MAX = 6
_SHORT_TO_TIGHTEN = 256  # short turn-arounds until less is tolerated again


class SlowPrimaryDetector:
    """A backup's measurements; all times monotonic, in nanoseconds."""

    def __init__(self, context: ReplicaContext, pending: RequestPool) -> None:
        self._context = context
        self._pending = pending
        self._least_ns = context.parameters.request_timeout_ns // _TIMEOUT_FRACTION
        self._commits: deque[int] = deque(maxlen=_COMMITS_KEPT)  # how long each commit took from the PRE-PREPARE
        self._accepted_ns: dict[Seq, int | None] = {}  # of batches in flight; None: an earlier batch was missing
        self._executed: Seq = 0
        self._long = 0
        self._short = 0
        self._relaxed = 0

    @property
    def tolerated_ns(self) -> int | None:
        """The longest turn-around that is not held against the primary; None while too little is known."""
        if len(self._commits) < _COMMITS_KEPT // 2:
            return None
        upper_quartile = sorted(self._commits)[3 * len(self._commits) // 4]
        return max(self._least_ns, _TIMES_A_COMMIT * upper_quartile) << self._relaxed

    @property
    def is_slow(self) -> bool:
        """Whether the primary was slow again and again, so that the backup leaves the view."""
        return self._long >= _LATE_TO_SUSPECT

    def on_proposal(
        self, seq: Seq, unexecuted: Sequence[Authenticated[Request]], *, arrived_ns: int, wait_from_ns: int
    ) -> None:
        """A proposal was accepted; ``unexecuted`` are the requests not yet executed, and not yet noted as proposed.

        ``arrived_ns``: when the proposal was read from the connection; the primary is judged by that time.
        ``wait_from_ns``: before that time the backup was paused, and the primary is not to blame.
        """
        if seq <= self._executed:
            return  # the proposal came after catch-up had executed the batch, and measures nothing
        in_turn = all(earlier in self._accepted_ns for earlier in range(self._executed + 1, seq))
        tolerated_ns = self.tolerated_ns if self._pending.has_unproposed else None  # otherwise nothing was relayed
        if tolerated_ns is not None and arrived_ns - wait_from_ns > tolerated_ns:
            late = self._pending.judge(unexecuted, in_turn=in_turn, relayed_by_ns=arrived_ns - tolerated_ns)
            if late is not None:
                self._count(late=late)
        # A batch that waits for an earlier batch is not timed: the primary controls that wait.
        self._accepted_ns[seq] = self._context.now_ns if in_turn else None

    def on_executed(self, seq: Seq) -> None:
        """A batch was executed, in the current view or by catch-up."""
        accepted_ns = self._accepted_ns.get(seq)
        if accepted_ns is not None:
            self._commits.append(self._context.now_ns - accepted_ns)
        self._executed = seq
        # Earlier entries go too, because state transfer passes over some batches.
        self._accepted_ns = {later: at_ns for later, at_ns in self._accepted_ns.items() if later > seq}

    def leave_view(self, *, as_slow: bool) -> None:
        """Judge the next primary anew; more tolerantly if the last primary was deposed as slow."""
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
        if self._short >= _SHORT_TO_TIGHTEN:
            self._short = 0
            self._relaxed = max(0, self._relaxed - 1)
