"""The catalogue: each behaviour's name, role and description, and the guarantees that must still hold."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum

from bft.sim.behaviours import backup, batches, clients, collusion, network, primary, transfer, view_change
from bft.sim.behaviours.base import MS, SECOND, Behaviour
from bft.sim.behaviours.combinators import Together
from bft.sim.behaviours.strategy import Strategy


class MeasuredRole(StrEnum):
    """The role in which a behaviour does the most harm, and in which its cost is measured."""

    PRIMARY = "primary"
    NEW_PRIMARY = "primary of the next view"
    NEW_BACKUP = "backup in a view change"
    BACKUP = "backup"
    SOURCE = "source of a state transfer"


class ExpectedEvidence(StrEnum):
    """The evidence expected against the Byzantine replica.  There must never be evidence against any other replica."""

    NONE = "no evidence"  # the replica never signs two conflicting statements
    POSSIBLE = "no evidence against a peer"  # it signs conflicting statements, but no single peer may see both
    PROVEN = "convicted"


@dataclass(frozen=True, slots=True)
class CatalogueEntry:
    """A behaviour, and the guarantees beyond safety that must hold when one replica runs it."""

    name: str
    make: Callable[..., Behaviour]  # its keyword arguments are integers with default values
    role: MeasuredRole
    does: str
    view_max: int  # the highest view that correct replicas are in at the end
    guilt: ExpectedEvidence = ExpectedEvidence.NONE

    @property
    def defaults(self) -> dict[str, int]:
        """The behaviour's parameters, with their defaults."""
        return {name: p.default for name, p in inspect.signature(self.make).parameters.items()}

    @property
    def usage(self) -> str:
        """The name and parameters, in the syntax accepted by `parse`."""
        settings = ", ".join(f"{name}={value}" for name, value in self.defaults.items())
        return f"{self.name}({settings})" if settings else self.name

    @property
    def must(self) -> str:
        """A human-readable summary of the guarantees."""
        return f"view <= {self.view_max}, {self.guilt}"


_PROVEN = ExpectedEvidence.PROVEN
_POSSIBLE = ExpectedEvidence.POSSIBLE
_P = MeasuredRole.PRIMARY
_N = MeasuredRole.NEW_PRIMARY
_B = MeasuredRole.BACKUP
_S = MeasuredRole.SOURCE
_W = MeasuredRole.NEW_BACKUP

CATALOGUE: tuple[CatalogueEntry, ...] = (
    CatalogueEntry(
        "equivocate",
        lambda: Together(
            primary.equivocate_split(),
            backup.WrongVotes(split=True),
            clients.LyingReplies(split=False),
            clients.LyingReads(),
        ),
        *(
            _P,
            "never stops lying: conflicting proposals while it leads, conflicting votes, false replies",
            1,
            _PROVEN,
        ),
    ),
    # --- the primary's proposals
    CatalogueEntry(
        "equivocate_split",
        primary.equivocate_split,
        *(_P, "sends half of the backups a different batch for the same (view, seq)", 1, _PROVEN),
    ),
    CatalogueEntry(
        "equivocate_one",
        lambda: primary.Equivocate(lambda target, context: int(target == context.others[-1])),
        *(_P, "sends one backup a different batch from the others", 1, _PROVEN),
    ),
    CatalogueEntry(
        "equivocate_each",
        lambda: primary.Equivocate(lambda target, _: target),
        *(_P, "sends each backup a different batch", 1, _PROVEN),
    ),
    CatalogueEntry(
        "body_swap", primary.BodySwap, _P, "sends half of the backups a body that does not match the header", 1
    ),
    CatalogueEntry(
        "slow_primary",
        lambda percent=60: primary.SlowPrimary(percent),
        *(_P, "delays each proposal by `percent`% of the request timeout", 1),
    ),
    CatalogueEntry(
        "sequence_gap", primary.sequence_gap, _P, "skips sequence numbers, so that nothing can be executed", 1
    ),
    CatalogueEntry(
        name="jump_to_high",
        make=primary.jump_to_high,
        role=_P,
        does="proposes at the high watermark, leaving a gap below",
        view_max=1,
        guilt=_POSSIBLE,
    ),
    CatalogueEntry("beyond_watermarks", primary.beyond_watermarks, _P, "proposes beyond the high watermark", 1),
    CatalogueEntry(
        name="below_watermarks",
        make=primary.below_watermarks,
        role=_P,
        does="proposes at the low watermark",
        view_max=1,
        guilt=_POSSIBLE,
    ),
    CatalogueEntry(
        "censor",
        lambda client=0: primary.Censor(client),
        *(_P, "never proposes one client's requests (numbered in order of appearance)", 1),
    ),
    CatalogueEntry(
        "favour",
        lambda client=0, percent=60: primary.Favour(client, percent),
        *(_P, "serves one client immediately, and delays the others by `percent`% of the request timeout", 1),
    ),
    CatalogueEntry("strategy", Strategy, _P, "wastes time in the ways that its settings select", 0),
    CatalogueEntry("unsigned_requests", batches.unsigned_requests, _P, "proposes requests that no client signed", 1),
    CatalogueEntry(
        "malformed_requests", batches.malformed_requests, _P, "proposes bytes that are not valid requests", 1
    ),
    CatalogueEntry(
        "oversized_batch", batches.oversized_batch, _P, "proposes one more request than a batch may contain", 1
    ),
    CatalogueEntry("empty_batch", batches.empty_batch, _P, "proposes empty batches", 1),
    CatalogueEntry(
        "replayed_requests",
        lambda count=4: batches.ReplayedRequests(count),
        *(_P, "starts each batch with requests that were already executed", 0),
    ),
    CatalogueEntry(
        "duplicate_requests", batches.duplicate_requests, _P, "includes every request twice in each batch", 0
    ),
    CatalogueEntry(
        "clock_ahead",
        lambda s=3600: batches.WrongClock(s * SECOND),
        _P,
        "proposes with a timestamp `s` seconds in the future",
        1,
    ),
    CatalogueEntry(
        "clock_behind",
        lambda s=3600: batches.WrongClock(-s * SECOND),
        _P,
        "proposes with a timestamp `s` seconds in the past",
        1,
    ),
    # --- silence and noise
    CatalogueEntry("silent", network.Silent, _P, "sends nothing at all", 1),
    CatalogueEntry("silent_to_f", lambda: network.DropTo(lambda context: context.f), _P, "sends nothing to f peers", 0),
    CatalogueEntry(
        "drop_to",
        lambda targets=1: network.DropTo(lambda _: targets),
        *(_P, "sends nothing to `targets` peers", 0),
    ),
    CatalogueEntry("delay", lambda ms=300: network.Delay(ms * MS), _P, "delays every message by `ms` milliseconds", 1),
    CatalogueEntry("replay", network.ReplayMessages, _B, "resends old messages to random peers", 0),
    CatalogueEntry(
        "flood",
        lambda ms=50, times=4: network.Flood(ms * MS, times),
        *(_B, "sends `times` copies of its last 8 messages every `ms` milliseconds", 0),
    ),
    CatalogueEntry(
        "garbage_signatures", network.GarbageSignatures, _B, "sends its statements with invalid signatures", 0
    ),
    CatalogueEntry("stale", network.Stale, _B, "keeps reporting its initial status", 0),
    CatalogueEntry(
        "show_and_hide",
        lambda ms=1000: network.ShowAndHide(ms * MS),
        *(_B, "sends its votes to only one lagging replica, and falls silent after `ms` milliseconds", 0),
    ),
    # --- votes
    CatalogueEntry(
        "wrong_digest",
        lambda: backup.WrongVotes(split=False),
        *(_B, "votes for digests that were never proposed, or for earlier proposals", 0),
    ),
    CatalogueEntry(
        "equivocate_votes",
        lambda: backup.WrongVotes(split=True),
        *(_B, "sends conflicting votes to half of the peers", 0, _POSSIBLE),
    ),
    CatalogueEntry(
        "early_commits",
        backup.EarlyCommits,
        _B,
        "sends a COMMIT with each PREPARE, before the batch is prepared",
        0,
    ),
    CatalogueEntry(
        "lying_checkpoints",
        lambda: backup.LyingCheckpoints(split=False),
        *(_B, "sends CHECKPOINTs with a wrong root", 0, _POSSIBLE),
    ),
    CatalogueEntry(
        "equivocate_checkpoints",
        lambda: backup.LyingCheckpoints(split=True),
        *(_B, "sends CHECKPOINTs with a wrong root to half of the peers", 0, _POSSIBLE),
    ),
    # --- view changes
    CatalogueEntry(
        "view_change_spam",
        lambda ms=100, jump=1: view_change.ViewChangeSpam(ms * MS, jump),
        *(_B, "sends a VIEW-CHANGE every `ms` milliseconds, each `jump` views higher", 0, _POSSIBLE),
    ),
    CatalogueEntry(
        "view_max",
        lambda ms=100: view_change.ViewChangeSpam(ms * MS, 0, view_change.VIEW_MAX),
        *(_B, "sends VIEW-CHANGEs for the highest view that can be encoded", 0, _PROVEN),
    ),
    CatalogueEntry(
        "leadership_transfer",
        view_change.RepeatedLeadershipTransfer,
        _P,
        "transfers leadership whenever it is primary, but keeps running",
        1,
    ),
    CatalogueEntry(
        "huge_certificates",
        lambda ms=200, votes=1000: view_change.HugeCertificates(ms * MS, votes),
        *(_B, "sends VIEW-CHANGEs whose certificate repeats its own vote `votes` times", 0, _POSSIBLE),
    ),
    CatalogueEntry(
        "lying_view_change",
        view_change.LyingViewChange,
        *(_N, "claims in its VIEW-CHANGEs that batches prepared with only its own vote", 2, _POSSIBLE),
    ),
    CatalogueEntry(
        "withhold_view_change",
        lambda others=0: view_change.WithholdViewChange(others),
        *(_W, "shows its VIEW-CHANGE only to the next primary and `others` more replicas", 2),
    ),
    CatalogueEntry(
        "split_view_change",
        view_change.SplitViewChange,
        *(_W, "sends the next primary one VIEW-CHANGE, and all other replicas another", 3, _POSSIBLE),
    ),
    CatalogueEntry(
        "denying_new_view",
        lambda: view_change.AlterNewView(view_change.denying),
        *(_N, "denies its prepared batches, and sends a NEW-VIEW containing only nulls", 2, _POSSIBLE),
    ),
    CatalogueEntry(
        "nulling_new_view",
        lambda: view_change.AlterNewView(view_change.nulling),
        *(_N, "sends a NEW-VIEW that replaces a prepared batch with null", 2, _POSSIBLE),
    ),
    CatalogueEntry(
        "omitting_new_view",
        lambda: view_change.AlterNewView(view_change.omitting),
        *(_N, "sends a NEW-VIEW that omits a prepared batch", 2, _POSSIBLE),
    ),
    CatalogueEntry(
        "forging_new_view",
        lambda: view_change.AlterNewView(view_change.forging),
        *(_N, "sends a NEW-VIEW with a forged prepared certificate", 2, _POSSIBLE),
    ),
    CatalogueEntry(
        "repeating_new_view",
        lambda: view_change.AlterNewView(view_change.repeating),
        *(_N, "sends a NEW-VIEW whose quorum is one repeated VIEW-CHANGE", 2, _POSSIBLE),
    ),
    CatalogueEntry(
        "late_new_view_start",
        lambda: view_change.AlterNewView(view_change.starting_late),
        *(_N, "sends a NEW-VIEW that starts above min-s", 2, _POSSIBLE),
    ),
    CatalogueEntry(
        "stale_new_view",
        lambda: view_change.AlterNewView(view_change.starting_early),
        *(_N, "sends a NEW-VIEW that starts at an old checkpoint", 2, _POSSIBLE),
    ),
    CatalogueEntry(
        name="split_new_view",
        make=view_change.SplitNewView,
        role=_N,
        does="sends a different valid NEW-VIEW to each half of the backups",
        view_max=2,
        guilt=_POSSIBLE,
    ),
    CatalogueEntry("withhold_new_view", view_change.WithholdNewView, _N, "never sends the NEW-VIEW", 2),
    # --- catch-up
    CatalogueEntry(
        name="forged_certificates",
        make=transfer.ForgedCertificates,
        role=_S,
        does="forges certificates by repeating its own vote",
        view_max=1,
        guilt=_POSSIBLE,
    ),
    CatalogueEntry(
        "wrong_transfer", transfer.WrongTransfer, _S, "responds with different data from what was requested", 1
    ),
    CatalogueEntry("stalled_transfer", transfer.StalledTransfer, _S, "claims to be ahead, and never answers", 1),
    CatalogueEntry(
        "dripped_transfer",
        lambda percent=90: transfer.DrippedTransfer(percent),
        *(_S, "responds with one item at a time, after `percent`% of the timeout", 1),
    ),
    CatalogueEntry(
        "overcounted_transfer",
        lambda times=200: transfer.OvercountedTransfer(times),
        *(_S, "responds with `times` copies of every item", 1),
    ),
    CatalogueEntry("height_back", transfer.HeightBack, _S, "repeats the first answer, which is out of date", 1),
    # --- collusion; a lone colluder is a conspiracy of one
    CatalogueEntry(
        name="fork_together",
        make=collusion.ForkTogether,
        role=_P,
        does="proposes two batches, and votes for each one towards half of the peers",
        view_max=1,
        guilt=_PROVEN,
    ),
    CatalogueEntry(
        "forget_together",
        collusion.ForgetTogether,
        *(_N, "commits with half of the peers, and denies the commit in a later view", 3, _POSSIBLE),
    ),
    CatalogueEntry(
        "certify_together",
        collusion.CertifyTogether,
        *(_S, "sends each half different certificates signed only by the colluders", 1, _POSSIBLE),
    ),
    CatalogueEntry("launder", collusion.Launder, _P, "proposes and relays forged requests from a colluding client", 1),
    # --- clients
    CatalogueEntry(
        "lying_replies", lambda: clients.LyingReplies(split=False), _B, "answers clients with made-up results", 0
    ),
    CatalogueEntry(
        "split_replies",
        lambda: clients.LyingReplies(split=True),
        *(_B, "answers about half of the clients with made-up results", 0),
    ),
    CatalogueEntry(
        "early_replies_alone",
        clients.EarlyRepliesAlone,
        *(_B, "sends early replies even before it has prepared, and never commits", 0),
    ),
    CatalogueEntry("no_replies", clients.NoReplies, _B, "never answers a client", 0),
    CatalogueEntry(
        "stale_reads", clients.StaleReads, _B, "answers each query with the result it had when first received", 0
    ),
)

BY_NAME = {entry.name: entry for entry in CATALOGUE}
