"""Fetches a proposal from the other backups if they have voted for it and the primary has not sent it here.

Example: replica 0 is a faulty primary.  It sends its proposals to replicas 1 and 2 immediately, sends them to replica 3
a second later, and withholds its own COMMIT.  Every batch now waits for replica 3.  Replicas 1 and 2 see a prompt
primary and a slow cluster, and a single complaint ends no view.

A PREPARE carries the primary's signed PRE-PREPARE, so replica 3 only has to ask its sender for the batch.  Once one
correct backup has voted, all of them therefore have the proposal three message delays later, whatever the primary does.
The fetched proposal is judged like any other, so this is as safe as if the primary's own copy had arrived.

Deviation (§4.2): in the paper, only the primary sends a proposal.  Prime (Amir et al. 2011) has every replica forward
every proposal, which costs bandwidth under a correct primary too.
"""

from __future__ import annotations

from collections import defaultdict
from typing import Final

from bft.consensus.context import ReplicaContext
from bft.consensus.ordering import Ordering
from bft.protocol.messages import Batch, Digest, FetchBodies, Proposal, ReplicaId, Seq

_WAIT_PART: Final = 2000  # of the request timeout, for a vote that has merely overtaken its proposal


class MissingProposals:
    """The proposals of the current view that a backup knows only from PREPAREs.  All times are monotonic."""

    def __init__(self, context: ReplicaContext, ordering: Ordering) -> None:
        self._context = context
        self._ordering = ordering
        self._asked: dict[Seq, set[ReplicaId]] = {}  # for each missing proposal: the peers that were asked for it
        self._first: Seq = 0  # the lowest missing proposal
        self._first_since_ns = 0

    def __bool__(self) -> bool:
        return bool(self._asked)

    def on_prepare(self, seq: Seq) -> None:
        """Note a vote that has just been counted.  Only the first one reveals a proposal, so each is fetched once."""
        ordering = self._ordering
        if ordering.is_open(seq) and not ordering.is_primary and len(ordering.log.slot(seq).prepares) == 1:
            self._asked[seq] = set()

    def leave_view(self) -> None:
        self._asked.clear()
        self._first = 0

    def fetch_if_due(self, *, last_executed: Seq, transfer_ns: int) -> int | None:
        """Ask for the missing proposals if the first of them is overdue, or else return when it will be.

        ``transfer_ns`` is how long the primary's own copy may be under way.  The wait begins again whenever the first
        proposal arrives, so a backup that merely reads votes faster than batches asks for nothing.
        """
        now_ns = self._context.now_ns
        parameters = self._context.parameters
        done = max(last_executed, self._ordering.log.low)
        self._asked = {seq: peers for seq, peers in self._asked.items() if seq > done and self._ordering.is_open(seq)}
        missing = sorted(self._asked)[: parameters.thresholds.fetched_bodies]
        if not missing:
            return None
        if missing[0] != self._first:
            self._first = missing[0]
            self._first_since_ns = now_ns
        due_ns = self._first_since_ns + parameters.request_timeout_ns // _WAIT_PART + transfer_ns
        if now_ns < due_ns:
            return due_ns
        self._ask_voters(missing)
        return None

    def _ask_voters(self, missing: list[Seq]) -> None:
        """Ask f voters for each proposal, once.  If the primary is faulty, one of them is correct."""
        wanted: defaultdict[ReplicaId, list[Digest]] = defaultdict(list)
        for seq in missing:
            asked = self._asked[seq]
            for voter, vote in self._ordering.log.slot(seq).prepares.items():
                if voter not in asked and len(asked) < self._context.quorums.f:
                    asked.add(voter)
                    wanted[voter].append(vote.message.digest)
        for voter, digests in wanted.items():
            self._context.send(voter, FetchBodies(tuple(digests)))

    def expects(self, sender: ReplicaId) -> bool:
        """Return whether ``sender`` has been asked for a proposal that is still missing."""
        return any(sender in asked for asked in self._asked.values())

    def take(self, sender: ReplicaId, batch: Batch) -> Proposal | None:
        """Return the proposal that a fetched batch completes, or None if ``sender`` was not asked for that batch."""
        for seq, asked in self._asked.items():
            slot = self._ordering.log.get(seq)
            if sender in asked and slot is not None and slot.prepares[sender].message.digest == batch.digest:
                del self._asked[seq]
                return Proposal(slot.prepares[sender].message.header, batch)
        return None
