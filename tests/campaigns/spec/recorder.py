"""A run of the simulator as steps of the specification: `python -m tests.campaigns.spec.recorder SEED` prints JSON.

A record is a step when the record becomes durable.  A vote that leaves before that is the step `VoteLate`.  The
recorder takes the place of the simulator's checker and judges nothing, so only TLC can refuse a run.
"""

import json
import sys
from collections import defaultdict
from dataclasses import asdict, dataclass, replace
from typing import Any, cast
from unittest.mock import patch

from bft.client.protocol.collector import AcceptedOutcome
from bft.consensus import effects
from bft.consensus.events import Event
from bft.protocol.messages import (
    NULL_DIGEST,
    Authenticated,
    Batch,
    Checkpoint,
    Commit,
    Digest,
    EarlyReply,
    NewView,
    Prepare,
    PreparedCertificate,
    PrePrepare,
    Proposal,
    ReplicaId,
    ReplyStatus,
    Request,
    RequestKind,
    Seq,
    View,
    ViewChange,
)
from bft.sim.checkers.accountability import AccountabilityChecker
from bft.sim.machine.hosts import Host
from bft.sim.options import Family, SimOptions
from bft.sim.scheduler import SECOND
from bft.sim.simulation import Simulation
from tests.campaigns.spec.tlc import tla_set

_LEFT_OUT = (Family.LOST_DISK, Family.ROLLBACK, Family.RECONFIGURATION, Family.BYZANTINE_CLIENT)
_SHORTER = 4  # divides the number of requests that `bft sim` would use
_HEALED_NS = 10 * SECOND


@dataclass(frozen=True, slots=True)
class Recording:
    constants: str  # for the module Consensus
    steps: list[str]  # in the format of the module Trace


class Recorder(AccountabilityChecker):
    """Collects the steps of the correct replicas and clients."""

    def __init__(self, *world: Any) -> None:
        super().__init__(*world)
        self.steps: list[str] = []
        self.views: set[View] = {0}
        self.batches: dict[Seq, dict[Digest, int]] = defaultdict(lambda: {NULL_DIGEST: 0})  # numbered as they come
        self._holders: dict[tuple[Seq, Digest], set[int]] = defaultdict(set)  # the batches containing each request
        self._held: dict[tuple[ReplicaId, Seq, Digest], Digest] = {}  # each request's last accepted batch
        self._predicted: dict[tuple[ReplicaId, EarlyReply], str] = {}
        self._written: set[object] = set()  # statements on disk
        self._unsynced: dict[ReplicaId, set[object]] = defaultdict(set)  # votes that are sent, and not on disk
        self._known: set[str] = set()

    def step(self, action: str, *arguments: object) -> None:
        self.steps.append("<<" + ", ".join([f'"{action}"', *map(str, arguments)]) + ">>")

    def _step_once(self, action: str, *arguments: object) -> None:
        """For a step that stays allowed once it is allowed."""
        self.step(action, *arguments)
        if self.steps[-1] in self._known:
            self.steps.pop()
        else:
            self._known.add(self.steps[-1])

    # --- values

    def _batch(self, seq: Seq, digest: Digest) -> int:
        return self.batches[seq].setdefault(digest, len(self.batches[seq]))

    def _place_at(self, view: View, seq: Seq, digest: Digest) -> str:
        self.views.add(view)
        return f"Place({view}, {seq}, {self._batch(seq, digest)})"

    def _place(self, of: PrePrepare | Prepare | Commit | PreparedCertificate) -> str:
        return self._place_at(of.view, of.seq, of.digest)

    def _view_change(self, vote: ViewChange) -> str:
        certificates = tla_set(map(self._place, vote.prepared))
        return f"ViewChange({vote.replica}, {vote.view}, {vote.stable.seq}, {certificates})"

    # --- which batch a result belongs to

    def on_step(self, host: Host, event: Event | None, done: list[effects.Effect]) -> None:
        host.state.operations.applied.clear()
        for effect in done if host.correct else ():
            match effect:
                case effects.Persist(record) if (found := effects.batch_in(record)) is not None:
                    self._hold(host.id, *found)
                case effects.Executed(seq, _, batch):
                    self._hold(host.id, seq, batch)
                case effects.SendReply(_, EarlyReply(view, outcome) as reply):
                    digest = self._held[host.id, outcome.seq, outcome.request_digest]
                    self._predicted[host.id, reply] = self._place_at(view, outcome.seq, digest)

    def _hold(self, replica: ReplicaId, seq: Seq, batch: Batch) -> None:
        for request in batch.requests:
            self._held[replica, seq, request.digest] = batch.digest
            self._holders[seq, request.digest].add(self._batch(seq, batch.digest))

    def on_accepted(self, request: Request, accepted: AcceptedOutcome) -> None:
        outcome = accepted.outcome
        if outcome.status is ReplyStatus.EXECUTED:
            holders = self._holders[outcome.seq, outcome.request_digest]
            if request.kind is RequestKind.QUERY:  # a repeated query is answered from the state after a later batch
                holders = set(self.batches[outcome.seq].values())
            batches = tla_set(sorted(holders))
            self._step_once("Accept" if accepted.replies else "AcceptEarly", outcome.seq, batches)

    # --- the WAL

    def on_durable(self, host: Host, records: list[effects.Record]) -> None:
        for record in records if host.correct else ():
            self._on_record(host.id, record)

    def _on_record(self, me: ReplicaId, record: effects.Record) -> None:
        match record:
            case effects.Accepted() | effects.AcceptedAgain():
                self._on_vote_written(me, (record.prepare or record.header).message)
            case effects.Prepared(_, commit):
                self._written.add(commit.message)
                self.step("Commit", me, self._place(commit.message))
            case effects.Committed(commits):
                vote = commits[0].message
                self._step_once("Execute", vote.seq, self._batch(vote.seq, vote.digest))
            case effects.Fetched(certified):
                self._step_once("Execute", certified.seq, self._batch(certified.seq, certified.batch.digest))
            case effects.CheckpointTaken(vote):
                self._written.add(vote.message)
                self.step("Checkpoint", me, vote.message.seq)
            case effects.Stable(certificate):
                self.step("Truncate", me, certificate.seq)
            case effects.LeftView(vote):
                self._written.add(vote.message)
                self.step("Leave", me, self._view_change(vote.message))
            case effects.EnteredView(new_view):
                self._on_entered(me, new_view.message)
            case effects.Stopped(view, not_voted):
                self.step("Stop", me, view, tla_set(sorted(not_voted)))
            case effects.SigningResumed():
                self.step("Resume", me)

    def _on_vote_written(self, me: ReplicaId, vote: PrePrepare | Prepare) -> None:
        if vote.replica != me or vote in self._written:  # an abstention, or the body of its own re-proposal
            return
        self._written.add(vote)
        self.step("Sync" if vote in self._unsynced[me] else "Vote", me, self._place(vote))
        self._unsynced[me].discard(vote)

    def _on_entered(self, me: ReplicaId, new_view: NewView) -> None:
        headers = [header.message for header in new_view.pre_prepares]
        if new_view.replica == me:
            self._written.update([new_view, *headers])
        view_changes = tla_set(self._view_change(vote.message) for vote in new_view.view_changes)
        self.step("Enter", me, new_view.view, view_changes, tla_set(map(self._place, headers)))

    def on_crash(self, host: Host) -> None:
        if host.correct:
            self._unsynced[host.id].clear()
            self.step("Restart", host.id)

    # --- the network

    def on_sent(self, host: Host, message: Any) -> None:
        if isinstance(message, EarlyReply) and host.correct:
            self._step_once("ReplyEarly", host.id, self._predicted[host.id, message])
        signed = message.header if isinstance(message, Proposal) else message
        statement = signed.message if isinstance(signed, Authenticated) else None
        if not host.correct or not isinstance(
            statement, PrePrepare | Prepare | Commit | Checkpoint | ViewChange | NewView
        ):
            return
        if statement.replica != host.id or statement in self._written or statement in self._unsynced[host.id]:
            return
        if isinstance(statement, PrePrepare | Prepare):
            self._unsynced[host.id].add(statement)
            self.step("VoteLate", host.id, self._place(statement))
        else:
            self.step("SendUnwritten", host.id, f'"{type(statement).__name__}"')


def record(seed: int) -> Recording:
    """Every run has power losses and orderly stops; every fourth has seven replicas."""
    drawn = SimOptions.draw(seed, 4 if seed % 4 else 7, [family for family in Family if family not in _LEFT_OUT])
    shorter = replace(drawn, requests=drawn.requests // _SHORTER, think_ns=drawn.think_ns * _SHORTER)
    options = replace(shorter, crashes=max(drawn.crashes, 3), planned_stops=max(drawn.planned_stops, 2), within_f=False)
    with patch("bft.sim.simulation.AccountabilityChecker", Recorder):
        simulation = Simulation(options)
    with patch(
        "bft.sim.checkers.acceptance.DeliveredReplies.objection_to", return_value=None
    ):  # TLC judges the clients too
        simulation.watch(_HEALED_NS)
    recorder = cast("Recorder", simulation.checker)
    recorder.step("End")
    constants = {
        "N": options.n,
        "Faulty": tla_set(sorted({*dict(options.byzantine), *options.twins})),
        "K": options.checkpoint_interval,
        "L": options.window,
        "Views": tla_set(sorted(recorder.views)),
        "Seqs": tla_set(sorted(recorder.batches)),
        "Batches": tla_set(range(1, max(map(len, recorder.batches.values()), default=1))),
    }
    return Recording(" ".join(f"{name} = {value}" for name, value in constants.items()), recorder.steps)


if __name__ == "__main__":
    json.dump(asdict(record(int(sys.argv[1]))), sys.stdout)
