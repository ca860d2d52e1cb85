"""Chooses the code with which a restore, a replay or a trial executes each batch, and reports whether it was approved.

A batch runs the release in force in the state before it, or the override that f + 1 replicas have declared.  The
release is found on this machine by its digest.  It is never taken from an archive or a backup, and other code never
stands in for it unless the operator asks for that.

Older histories say less.  Under version 3 of execution, replicas of bft 0.3 ran an approved successor as soon as they
restarted with it, beginning at their last checkpoint.
"""

from collections.abc import Sequence
from enum import StrEnum
from functools import cache, partial
from pathlib import Path
from typing import Final, NamedTuple

from bft.common.config import ClusterConfig
from bft.common.releases.kept import find_by_digest
from bft.common.releases.release import Release
from bft.common.releases.search_path import RELEASE_PATH
from bft.errors import ServiceError
from bft.ops.journal.releases import Claim, ReleaseHistory, StatedReleases
from bft.ops.releases import installed_release
from bft.protocol.messages import Seq
from bft.protocol.quorum import Quorums


class EarlyStart(NamedTuple):
    """A successor that executed the batches after the checkpoint `since`, although it was not in force yet."""

    code: str
    since: Seq


class Code(NamedTuple):
    """Where the code of a user-defined service is, and what the caller knows beyond the history."""

    service: str = ""  #: an installed service to try instead of the cluster's own
    folders: Sequence[Path] = ()  #: searched for releases, in addition to BFT_RELEASE_PATH and the installed code
    override: bool = False  #: the installed release replaces the last release in force
    early_starts: Sequence[EarlyStart] = ()  #: a later entry takes precedence
    followed_overrides: Sequence[str] = ()  #: a restore may keep the results of these unapproved releases
    ignored_overrides: Sequence[str] = ()  #: the replicas did not run these releases, whatever their statements say


class Standing(StrEnum):
    """How the code that a replay ran relates to what the members approved."""

    IN_FORCE = "in force"
    APPROVED = "approved for other batches"
    CORRECTION = "an override that was approved afterwards"
    OVERRIDE = "an override that was not approved"
    UNAPPROVED = "never approved"
    UNBOUND = "no release was in force"


class ReleasePeriod(NamedTuple):
    """A run of consecutive batches that had the same release in force and were replayed with the same code."""

    first: Seq
    last: Seq
    in_force: str  #: "" if no release was set at founding or by an upgrade
    code: str
    standing: Standing

    def describe(self) -> str:
        batches = f"batches {self.first} to {self.last}: executed by the code {self.code}"
        match self.standing:
            case Standing.IN_FORCE:
                return f"{batches}, which is the approved release"
            case Standing.UNBOUND:
                return f"{batches}; the members had not approved any release"
            case Standing.APPROVED:
                return f"{batches}, which the members approved, but the release in force was {self.in_force}"
            case Standing.CORRECTION:
                return f"{batches}, with which operators overrode {self.in_force}; the members approved it afterwards"
            case Standing.OVERRIDE:
                return (
                    f"{batches}, with which operators overrode {self.in_force}, and the members have NOT APPROVED that"
                )
        return f"{batches}, which was NEVER APPROVED; the approved release was {self.in_force}"


class ReleaseChoice:
    """Chooses the code for consecutive batches of one cluster."""

    def __init__(self, config: ClusterConfig, code: Code, history: ReleaseHistory) -> None:
        self.service: Final = code.service or config.service
        self.find: Final = cache(partial(find_by_digest, self.service, folders=code.folders))
        self.periods: Final[list[ReleasePeriod]] = []
        self._code: Final = code
        self._history: Final = history
        self._interval: Final = config.parameters.checkpoint_interval
        self._installed: Final = installed_release(self.service)
        # A backup records no results that could reveal an early start.  But the quorum that announced a successor had
        # executed with it at least since the checkpoint before.
        announced = [EarlyStart(each.code, self._checkpoint_before(each.seq)) for each in history.switches]
        self._early_starts: Final = [*announced, *code.early_starts]
        self._could_start_until: Final[dict[str, Seq]] = {}  # by successor
        self._initial: tuple[Seq, StatedReleases] | None = None  # the first batch, and the state before it

    def release_for(self, seq: Seq, stated: StatedReleases, config: ClusterConfig) -> Release | None:
        """Return the release for batch `seq`.  Raises ServiceError if it is not on this machine.

        None leaves it to Python's import, because the service is built in, or is neither installed nor named by digest.
        """
        if self._code.service or self._is_replaced(seq, stated):
            return self._installed
        if not stated.is_bound:
            return self._likeliest(seq)
        digest = self.override_for(seq, stated, config) or self._early_successor(seq, stated) or stated.in_force
        return self.require(digest, f"batch {seq}")

    def require(self, digest: str, needed_by: str) -> Release:
        """Return the release with this digest.  Raises ServiceError if it is not on this machine."""
        release = self.find(digest)
        if release is None:
            raise ServiceError(
                f"{needed_by} requires the release {digest}, which is not on this machine; copy it from `releases` in "
                "a replica's data, or extract it with `bft journal releases --out DIR` and review it, and add its "
                f"folder to {RELEASE_PATH}"
            )
        return release

    def override_for(self, seq: Seq, stated: StatedReleases, config: ClusterConfig) -> str:
        """Return the digest of the release with which f + 1 replicas overrode the one in force, or ""."""
        by_code: dict[str, list[Claim]] = {}
        for key, claim in self._claims_for(seq, stated).items():
            if key in config.replica_keys and claim.override.code not in self._code.ignored_overrides:
                by_code.setdefault(claim.override.code, []).append(claim)
        weak = Quorums.of(len(config.replicas)).weak
        # Later statements count only if they stood at the same time.  Otherwise a faulty replica could rewrite old
        # batches by joining an override that a single operator gave up long ago.
        joint = {each.code for each in self._history.corrections if each.since < seq}
        ranked = []
        for code, claims in by_code.items():
            if len(claims) >= weak and (code in joint or sum([each.stated_at < seq for each in claims]) >= weak):
                dates = sorted([each.date for each in claims])
                ranked.append((dates[-weak], code != stated.in_force, code))
        # The most recent decision wins.  It is dated by its last f + 1 statements, so faulty replicas cannot renew it.
        _, is_override, code = max(ranked, default=(0, False, ""))
        return code if is_override else ""

    def _claims_for(self, seq: Seq, stated: StatedReleases) -> dict[bytes, Claim]:
        """Return each replica's last statement about the code of batch `seq`, which may be in a later batch."""
        found = self._history.claims_about(seq)
        if stated.rules.orders_statements:
            claims = stated.claims
            for key, claim in found:
                is_recorded = claim.stated_at == stated.declared_at.get(key)
                if is_recorded or (claim.stated_at >= seq and stated.precedes(key, claim.override)):
                    claims[key] = claim
            return claims
        # These versions also record repeated statements, so the state is used only for the time before the first batch.
        first, initial = self._initial or (seq, stated)
        switched_at = self._last_switch(stated)
        claims = {} if switched_at else initial.claims
        for key, claim in found:
            # An override of bft 0.3 began at the replica's checkpoint, even if a switch followed that.
            began = claim.override.since if stated.rules.switches_code else claim.stated_at - 1
            if claim.stated_at >= first and began >= switched_at:
                claims[key] = claim
        return claims

    def _last_switch(self, stated: StatedReleases) -> Seq:
        """Return the last executed batch under another release, or 0 if there was none."""
        return next((each.last for each in reversed(self.periods) if each.in_force != stated.in_force), 0)

    def _is_replaced(self, seq: Seq, stated: StatedReleases) -> bool:
        """Return whether `Code.override` covers the batch.  Earlier releases still execute their own batches."""
        last_switch = self._history.switches[-1:]
        return self._code.override and all(seq > each.seq or stated.in_force == each.code for each in last_switch)

    def _likeliest(self, seq: Seq) -> Release | None:
        """Without a binding, prefer the code that a later upgrade names."""
        later = [code for code, approved_at in self._history.approved_at.items() if approved_at >= seq]
        return next(filter(None, map(self.find, later)), self._installed)

    # --- successors that ran before they were in force

    def _early_successor(self, seq: Seq, stated: StatedReleases) -> str:
        if stated.rules.switches_code:
            return ""
        started = [each.code for each in self._early_starts if each.since < seq and each.code in stated.pending]
        return started[-1] if started else ""

    def possible_early_starts(self, seq: Seq) -> list[EarlyStart]:
        """Return the early starts that could explain a difference in batch `seq`, as far as their code is here."""
        since = self._checkpoint_before(seq)
        possible = [code for code, until in self._could_start_until.items() if until > since]
        return [EarlyStart(code, since) for code in possible if not self._code.service and self.find(code)]

    def _checkpoint_before(self, seq: Seq) -> Seq:
        return (seq - 1) // self._interval * self._interval

    # --- what was executed

    def note(self, seq: Seq, stated: StatedReleases, config: ClusterConfig, release: Release) -> None:
        """Record which code executes a batch."""
        self._initial = self._initial or (seq, stated)
        self.note_approvals(stated)
        if not stated.rules.switches_code:
            self._could_start_until.update(dict.fromkeys(stated.pending, seq))
        code = release.digest
        standing = self._standing(seq, stated, config, release)
        last = self.periods[-1] if self.periods else None
        if last is not None and (last.in_force, last.code, last.standing) == (stated.in_force, code, standing):
            self.periods[-1] = last._replace(last=seq)
        else:
            self.periods.append(ReleasePeriod(seq, seq, stated.in_force, code, standing))

    def note_approvals(self, stated: StatedReleases) -> None:
        """Mark the earlier overrides that this state approves.  The replicas' statements do not prove an approval."""
        self._require_announced_switch(stated)
        for index, period in enumerate(self.periods):
            if period.standing is Standing.OVERRIDE and period.code in (stated.in_force, *stated.pending):
                self.periods[index] = period._replace(standing=Standing.CORRECTION)

    def _require_announced_switch(self, stated: StatedReleases) -> None:
        """`Code.override` begins at the last announced switch, but the announcements may have expired or been void."""
        if not (self._code.override and self._history.switches and self.periods):
            return
        switch = self._history.switches[-1]
        if self.periods[-1].last == switch.seq and stated.in_force != switch.code:
            raise ServiceError(
                f"cannot tell which batches --override covers, because the switch that batch {switch.seq} announces "
                f"did not happen; omit the option if the replicas have declared their override, or pass --until "
                f"{switch.seq - 1}"
            )

    def require_consent(self) -> None:
        """Raise ServiceError if a batch ran an override that neither the members nor the caller have accepted."""
        accepted = set(self._code.followed_overrides)
        if self._code.override and self._installed is not None:
            accepted.add(self._installed.digest)
        for period in self.periods:
            if period.standing is Standing.OVERRIDE and period.code not in accepted:
                raise ServiceError(
                    f"nothing was restored: replicas state that an unapproved release executed batches {period.first} "
                    f"to {period.last}; if their operators confirm that, pass --follow-override {period.code}, and "
                    f"otherwise --ignore-override {period.code}"
                )

    def _standing(self, seq: Seq, stated: StatedReleases, config: ClusterConfig, release: Release) -> Standing:
        history = self._history
        code = release.digest
        if not stated.in_force:
            return Standing.UNBOUND
        if stated.in_force == code:
            return Standing.IN_FORCE
        if code == self.override_for(seq, stated, config) or self._is_replaced(seq, stated):
            is_approved = code in stated.pending or history.last_approved_at.get(code, 0) >= seq
            return Standing.CORRECTION if is_approved else Standing.OVERRIDE
        return Standing.APPROVED if code in history.approved_at or code in stated.pending else Standing.UNAPPROVED
