"""Each rule check is listed in the manual, and detects a bug that breaks its rule."""

import sys
import traceback
from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from bft.consensus import effects as fx
from bft.consensus.checkpoints import Checkpoints
from bft.consensus.clock import AgreedClock
from bft.consensus.context import ReplicaContext
from bft.consensus.early_replies import EarlyReplies
from bft.consensus.late_votes import LateVotes
from bft.consensus.liveness.complaints import Complaints
from bft.consensus.liveness.empty_batches import EmptyBatches
from bft.consensus.liveness.pending_requests import PendingRequests
from bft.consensus.liveness.resignation import Resignation
from bft.consensus.liveness.suspicion import Suspicion
from bft.consensus.liveness.terms import Terms
from bft.consensus.ordering import Ordering
from bft.consensus.recovery.amnesia import AmnesiaGuard
from bft.consensus.recovery.rejoin_help import AmnesiacHelper
from bft.consensus.recovery.restart import Recovery
from bft.consensus.recovery.retransmission import Retransmission
from bft.consensus.recovery.state_transfer import CatchUp, StateServer
from bft.consensus.replica import Replica
from bft.consensus.scheduling.batcher import Batcher
from bft.consensus.view_change import ViewChanges
from bft.consensus.view_change_acks import ViewChangeAcks
from bft.execution.replicated_state import ReplicatedState
from bft.execution.running_release import RunningRelease
from bft.governance.releases import Runs
from bft.governance.versions import Versions
from bft.protocol import messages as m
from bft.protocol.quorum import Quorums
from bft.protocol.rejections import Rejection
from bft.replica.rounds.accounts import AccountedConnection
from bft.replica.rounds.answers import Answers
from bft.replica.rounds.epoch_end import EpochEnd, Succession
from bft.replica.rounds.journal_signatures import JournalSignatures
from bft.replica.rounds.outgoing import Outgoing
from bft.sim.checkers.invariants import Checker
from bft.sim.checkers.rules.base import Rules
from bft.sim.machine.disk import SimulatedDisk
from bft.sim.scheduler import SECOND
from bft.sim.search.shrinking import attempt
from bft.sim.signatures.symbolic import unwrapped
from tests.sim.calm_runs import calm

pytestmark = pytest.mark.sim

CHECKS = {name for group in Rules.__subclasses__() for name in vars(group) if name.startswith("check_")}

Bug = tuple[type, str, Any]  # an attribute of a class, and its replacement


def returns(owner: type, name: str, value: object = None) -> Bug:
    """Return a bug that makes a method or property do nothing but return `value`."""
    is_property = isinstance(getattr(owner, name), property)
    return owner, name, value if is_property else lambda *_, **__: value


def alters(name: str, kind: type, change: Callable[[Any], Any] = lambda _: None) -> Bug:
    """Return a bug that changes or drops each message, record or effect of one type that the core emits."""
    original = getattr(ReplicaContext, name)

    def altered(self, *arguments, **named):
        subject = arguments[-1]
        if type(unwrapped(subject)) is kind:
            subject = change(subject)
        if subject is not None:
            original(self, *arguments[:-1], subject, **named)

    return ReplicaContext, name, altered


def twice(kind: type) -> Bug:
    """Return a bug that makes the core write each record of one type twice."""

    def persist(self, record, *, is_late=False):
        self.effects += [fx.Persist(record, is_late)] * (2 if type(record) is kind else 1)

    return ReplicaContext, "persist", persist


def send_at_once(self, connection, frame):
    connection.transport.send(frame)
    connection.transport.flush()
    return True


def convict_at_one_replica(self, evidence, convict=ReplicaContext.convict):
    if self.id == 1:
        convict(self, evidence)


def refuse_relay(self, sender, request):
    self._context.reject(sender, request, Rejection.NOT_WANTED)


def complain_once(self, *, repeat=False, complain_if_due=Complaints.complain_if_due):
    if not repeat:
        complain_if_due(self)


def leave_at_any_complaint(self):
    return fx.ViewChangeCause.OTHERS_COMPLAINED if self._latest else None


def remember_batch(self, executed, _):
    vars(self).setdefault("_batches", []).append(len(executed.requests))


def liar(move: str, replica: int = 3, **more: Any) -> dict[str, Any]:
    return {"liars": (replica,), "standing_lie": move, **more}


QUICK = {"checkpoint_interval": 1, "window": 2, "requests": 6}
BUSY = {
    "requests": 6,
    "think_ns": 10**7,
    "in_flight": 4,
    "batch_requests_max": 1,
    "checkpoint_interval": 4,
    "window": 8,
}
LATE = {"latecomers": (3,), **QUICK}
STALLS = {"stalls": 2}
LOST = {"lost_disks": 1, **QUICK}

BUGS: dict[str, tuple[Bug, dict[str, Any]]] = {
    "check_rejection": (returns(Quorums, "proves_prepared", value=False), STALLS),
    "check_vote_verdict": (returns(ReplicaContext, "reject"), liar("replay")),
    "check_useless_message_is_rejected": (returns(ReplicaContext, "reject"), QUICK),
    "check_nothing_is_ignored": (returns(ReplicaContext, "reject"), liar("certify")),
    "check_acceptance": (returns(Replica, "_is_current", value=True), liar("propose", 0, stalls=1)),
    "check_prepare": (returns(Replica, "_may_vote", value=True), liar("propose", 0, pipeline_depth=1)),
    "check_proposal": (returns(Replica, "_is_in_pipeline", value=True), {**BUSY, "pipeline_depth": 1}),
    "check_timely_proposal_is_accepted": ((AgreedClock, "accepts", lambda self, _: self._offset_ns is None), {}),
    "check_late_record": (returns(LateVotes, "is_late", value=True), {}),
    "check_doubt_is_on_disk": ((Outgoing, "_hold", send_at_once), {**BUSY, "sync_ns": 10**9}),
    "check_commit": (twice(fx.Prepared), {}),
    "check_statement_is_broadcast": (alters("broadcast", m.Commit), {}),
    "check_due_votes": (returns(Ordering, "_advance"), {}),
    "check_early_reply": (
        alters("note", fx.SendReply, lambda sent: replace(sent, reply=replace(sent.reply, view=9))),
        {},
    ),
    "check_due_early_replies": (returns(EarlyReplies, "send"), {}),
    "check_early_reply_is_on_disk": ((Outgoing, "_hold", send_at_once), {}),
    "check_execution": (alters("persist", fx.Committed), {}),
    "check_no_reply_from_wrong_state": (alters("note", fx.Proposed, lambda _: fx.Diverged(0, b"", b"")), {}),
    "check_checkpoint_vote": (returns(Checkpoints, "_high_watermark", 0), {"halts": 1, **QUICK}),
    "check_vote_is_restorable": (alters("persist", fx.Committed), QUICK),
    "check_due_checkpoints": (returns(Checkpoints, "newly_stable"), QUICK),
    "check_saved_state_frees_wal": (returns(Checkpoints, "truncatable"), QUICK),
    "check_truncation": ((Checkpoints, "truncatable", lambda self: self.stable.seq), {"snapshot_ns": 10**9, **QUICK}),
    "check_wal_is_bounded": (returns(Checkpoints, "_is_overtaken", value=False), LATE),
    "check_disk_follows_truncation": (returns(SimulatedDisk, "truncate"), QUICK),
    "check_report": (alters("broadcast", m.Status, lambda sent: replace(sent, clock_ns=sent.clock_ns * 2)), {}),
    "check_fresh_reading": ((AgreedClock, "propose_ns", lambda self: self.read_ns() + 10**7), {}),
    "check_request_is_answered": (returns(ReplicaContext, "answer"), {}),
    "check_relay": ((PendingRequests, "on_relay", lambda self, _, request: self._context.send(3, request)), STALLS),
    "check_request_deadline": (returns(Replica, "_leave_view_if_due"), STALLS),
    "check_results_are_sent": (returns(PendingRequests, "answer"), {}),
    "check_relay_is_accepted": ((PendingRequests, "on_relay", refuse_relay), STALLS),
    "check_batch_content": ((Batcher, "on_relay", lambda *_: True), {**BUSY, "stalls": 1}),
    "check_due_proposal": (returns(Replica, "_has_work", value=False), {}),
    "check_departure": ((Complaints, "cause_to_leave", property(leave_at_any_complaint)), liar("complain")),
    "check_due_departure": (returns(ViewChanges, "primary_left"), liar("leave_view", 0)),
    "check_due_resignation": (returns(Resignation, "is_due", value=False), {"wrong_clocks": 1}),
    "check_overdue_departure": (returns(Suspicion, "expect_new_view"), {"crash_stop": (1,), **STALLS}),
    "check_complaint": (returns(Terms, "reason_to_complain", value=fx.ViewChangeCause.TERM_OVER), {}),
    "check_full_term_ends": (
        returns(Terms, "reason_to_complain"),
        {"clients": 1, "requests": 200, "think_ns": SECOND // 10, "in_flight": 1},
    ),
    "check_complaint_is_repeated": ((Complaints, "complain_if_due", complain_once), {"crash_stop": (0,), "loss": 0.2}),
    "check_cause_of_complaint": (
        alters("note", fx.Complained, lambda report: replace(report, cause=fx.ViewChangeCause.CLOCK_HELD_BACK)),
        {"crash_stop": (0,)},
    ),
    "check_view_change": (returns(Ordering, "prepared_certificates", ()), STALLS),
    "check_entry": (twice(fx.EnteredView), STALLS),
    "check_own_new_view": ((ViewChangeAcks, "usable", lambda _, votes: list(votes)), STALLS),
    "check_new_view_is_followed": (returns(ViewChanges, "accepts_new_view", value=False), STALLS),
    "check_omissions": (alters("note", fx.Send, lambda sent: replace(sent, omitted=frozenset())), STALLS),
    "check_acknowledgement": (returns(ViewChangeAcks, "repeat"), STALLS),
    "check_replay": (returns(ViewChanges, "restore"), {"crashes": 3, **STALLS}),
    "check_start": (returns(AmnesiaGuard, "_become_amnesiac"), LOST),
    "check_help_for_amnesiac": (returns(AmnesiacHelper, "view_wanted"), LOST),
    "check_silence": (returns(AmnesiaGuard, "begin"), {}),
    "check_new_peer_is_asked": (returns(AmnesiaGuard, "on_connected"), {}),
    "check_query_is_repeated": (returns(AmnesiaGuard, "ask"), {}),
    "check_loss_is_noticed": (returns(AmnesiaGuard, "_lacks", value=False), {"rollbacks": 2, "requests": 6}),
    "check_amnesia_bounds": (alters("persist", fx.Amnesia, lambda record: replace(record, above=0)), LOST),
    "check_end_of_recovery": (returns(AmnesiaGuard, "may_sign", value=True), {}),
    "check_recovery_ends": (returns(AmnesiaGuard, "may_sign", value=False), {}),
    "check_answer": (alters("send", m.ReplyStable, lambda sent: replace(sent, votes=())), {"crashes": 3}),
    "check_succession": (
        returns(EpochEnd, "advance", Succession(keeps_state=True, is_first=True, is_amnesiac=False)),
        {"changes": 1, "checkpoint_interval": 4, "window": 40},
    ),
    "check_status": (alters("broadcast", m.Status, lambda sent: replace(sent, last_executed=0)), {}),
    "check_status_is_regular": (alters("broadcast", m.Status), {}),
    "check_votes_are_resent": (returns(Retransmission, "retransmit"), STALLS),
    "check_status_is_answered": (alters("send", m.StableCheckpoint), LATE),
    "check_batches_are_served": (alters("send", m.Batches), liar("fetch")),
    "check_bodies_are_served": (alters("send", m.Bodies), liar("fetch")),
    "check_state_is_served": (alters("send", m.StateChunk), liar("fetch")),
    "check_lagging_replica_asks": (returns(Replica, "_catch_up_now"), LATE),
    "check_batch_query": (alters("send", m.FetchBatches, lambda _: m.FetchBatches(99)), LATE),
    "check_state_query": (
        alters("send", m.FetchState, lambda sent: replace(sent, seq=99)),
        {"unapproved": (3,), **QUICK},
    ),
    "check_silent_source_is_probed": (
        returns(CatchUp, "_probe_ns", 1 << 62),
        {"unapproved": (3,), "transfer_delay_ns": 10**10, **QUICK},
    ),
    "check_committed_batch_is_executed": (returns(Replica, "_next_committed"), {}),
    "check_contradiction_is_proven": (returns(ReplicaContext, "convict"), liar("propose", 0)),
    "check_proof_is_accepted": ((ReplicaContext, "convict", convict_at_one_replica), liar("propose", 0)),
    "check_proof_is_recorded": (returns(Ordering, "unrecorded", ()), liar("propose", 0)),
    "check_read": ((Replica, "last_prepared", Replica.last_executed), {"queries": True, **STALLS}),
    "check_possible_read": (returns(Recovery, "readable", value=True), {}),
    "check_query_is_answered": (returns(Answers, "_answer_query"), {"queries": True}),
    "check_release_may_execute": (returns(ReplicatedState, "use_service"), {"typed": True}),
    "check_ready": (returns(RunningRelease, "statement_due", Runs("0" * 40, Versions(4, 1)).encode()), {"typed": True}),
    "check_journal_checkpoint": (returns(JournalSignatures, "on_signature"), QUICK),
    "check_empty_batch": (returns(EmptyBatches, "primary_needs_one", value=True), {}),
    "check_dry_run_is_compared": (returns(EarlyReplies, "on_executed"), {"halts": 1, **QUICK}),
    "check_view_is_announced": (alters("note", fx.SendReply), {"planned_stops": 4}),
    "check_old_states": (returns(StateServer, "release"), QUICK),
    "check_tables": ((Terms, "on_executed", remember_batch), {**BUSY, **QUICK}),
    "check_kept_proposal_is_accepted": (returns(Replica, "_release_early"), {**BUSY, **QUICK, "reorder": 0.3}),
    "check_admission": (returns(Recovery, "knows_admitted", value=True), LOST),
    "check_restored_votes": (returns(LateVotes, "end_replay"), {"crashes": 3}),
    "check_last_record": (returns(LateVotes, "_has_voted", value=False), {"planned_stops": 4}),
    "check_idle_replica_is_quiet": (returns(CatchUp, "behind", value=True), {}),
    "check_late_records_are_written": (returns(Outgoing, "on_tick"), {}),
    "check_vote_is_not_skipped": (returns(Replica, "is_redundant", value=True), {}),
    "check_accounts": ((AccountedConnection, "pop_frame", lambda self: self.frames.popleft()), {}),
}


class Noticed(BaseException):
    """Ends a run when the check under test fails."""


def test_every_rule_check_has_a_planted_bug():
    assert BUGS.keys() == CHECKS


@pytest.mark.parametrize("check", BUGS)
def test_each_rule_check_detects_its_planted_bug(check, monkeypatch):
    """All other checks are silenced, because one bug often breaks several rules."""

    def fail(*_):
        if check in [frame.f_code.co_name for frame, _ in traceback.walk_stack(sys._getframe())]:
            raise Noticed

    bug, settings = BUGS[check]
    monkeypatch.setattr(*bug)
    monkeypatch.setattr(Rules, "fail", fail)
    monkeypatch.setattr(Checker, "_fail", lambda *_: None)
    with pytest.raises(Noticed):
        [attempt(calm(seed, liveness_bound_ns=10 * SECOND, **settings)) for seed in range(1, 21)]
