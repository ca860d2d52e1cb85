"""Chooses the release with which a replay executes each range of batches, and reports whether it was approved."""

from collections import Counter
from enum import StrEnum
from pathlib import Path
from typing import Final, NamedTuple

from bft.errors import ConfigurationError
from bft.ops.journal.reexecution import Reexecution
from bft.ops.journal.releases import Correction, ReleaseHistory
from bft.ops.releases import installed_release
from bft.protocol.messages import Seq
from bft.protocol.quorum import Quorums
from bft.releases.release import Release, find_release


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
    """Chooses the code for each batch of a replay.

    It prefers the release that was supposed to run, whether installed or in `folder`, and falls back to the installed
    code.  With `is_trial`, it always uses the installed code.
    """

    def __init__(self, service: str, history: ReleaseHistory, folder: Path | None, *, is_trial: bool) -> None:
        self._service: Final = service
        self._history: Final = history
        self._is_trial: Final = is_trial
        self._folder: Final = None if is_trial else folder
        self._installed: Final = installed_release(service)
        self._found: dict[str, Release | None] = {}
        self.periods: Final[list[ReleasePeriod]] = []

    def prepare(self, run: Reexecution) -> None:
        """Load the code for the next batch into `run`.  Raises ConfigurationError if no code is available."""
        seq = run.seq + 1
        in_force = run.state.in_force.approved_code
        correction = self.correction_for(run)
        wanted = in_force if correction is None else correction.code
        release = self._find(wanted) or self._find(in_force) or self._installed
        if release is None and wanted and not self._is_trial:
            raise ConfigurationError(
                f"batch {seq} requires the release {wanted}, but {self._service} is not installed; extract the "
                "releases with `bft journal releases --out DIR`, review them, and pass --releases DIR"
            )
        run.use_release(None if release is self._installed else release)
        if release is not None:
            self._note(seq, in_force, release, correction, is_bound=run.state.in_force.rules.binds_release)

    def correction_for(self, run: Reexecution) -> Correction | None:
        """Return the latest override that covers the next batch, or None.

        Once an override has been declared, the replicated state determines how long it lasts.
        """
        seq = run.seq + 1
        overrides = run.state.in_force.releases.overrides
        stated = Counter([code for key, code in overrides.items() if key in run.config.replica_keys])
        weak = Quorums.of(len(run.config.replicas)).weak
        for correction in reversed(self._history.corrections):
            if correction.since < seq and (seq <= correction.stated_at or stated[correction.code] >= weak):
                return correction
        return None

    def _find(self, code: str) -> Release | None:
        if code not in self._found:
            candidates = [self._installed]
            if code and self._folder is not None:
                candidates.append(find_release(self._service, self._folder / f"{code}.zip"))
            self._found[code] = next((each for each in candidates if code and each and each.digest == code), None)
        return self._found[code]

    def _note(
        self, seq: Seq, in_force: str, release: Release, correction: Correction | None, *, is_bound: bool
    ) -> None:
        """Record which code executed a batch.  Unless `is_bound`, the release in force is identified by source only."""
        code = release.digest or release.source_digest
        is_approved = code in self._history.approved_at
        if not in_force:
            standing = Standing.UNBOUND
        elif in_force == code or (in_force == release.source_digest and not is_bound):
            standing = Standing.IN_FORCE
        elif correction is not None and correction.code == code:
            is_approved = self._history.last_approved_at.get(code, 0) >= correction.stated_at
            standing = Standing.CORRECTION if is_approved else Standing.OVERRIDE
        else:
            standing = Standing.APPROVED if is_approved else Standing.UNAPPROVED
        last = self.periods[-1] if self.periods else None
        if last is not None and (last.in_force, last.code, last.standing) == (in_force, code, standing):
            self.periods[-1] = last._replace(last=seq)
        else:
            self.periods.append(ReleasePeriod(seq, seq, in_force, code, standing))
