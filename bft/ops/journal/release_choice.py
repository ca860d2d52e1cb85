"""Chooses the code with which a restore, a replay or a trial executes each batch, and reports whether it was approved.

A batch runs the release in force in the state before it, unless the operator names other code.  The release is found
on this machine by its digest.  It is never taken from an archive or a backup.

A replica's statement that it ran other code may be a lie, or may have been ordered again by a faulty replica.  So a
statement never chooses the code.  It can only stop the execution, until the operator names the code.
"""

import re
from collections import Counter
from collections.abc import Collection, Sequence
from enum import StrEnum
from functools import cache, partial
from operator import attrgetter
from pathlib import Path
from typing import Final, NamedTuple

from bft.common.config import ClusterConfig
from bft.common.config.cluster import KEY_VALUE
from bft.errors import InvalidArgument, ServiceError
from bft.governance.versions import is_code_digest
from bft.ops.journal.releases import ReleaseHistory, StatedReleases, Statement
from bft.ops.releases import installed_release
from bft.protocol.messages import Seq
from bft.protocol.quorum import Quorums
from bft.releases.kept import find_by_digest
from bft.releases.release import Release
from bft.releases.search_path import RELEASE_PATH

_NAMED: Final = re.compile(r"(?P<code>\w+)@(?:(?P<cluster>.+):)?(?P<first>[1-9][0-9]{0,18})")
_CANDIDATES_MAX: Final = 4  # of each replica, so that a faulty one cannot displace those of another


class NamedCode(NamedTuple):
    """The operator's word that a release executed the batches from `first` on.

    It holds until the next batch that the operator names, or until another release takes effect.
    """

    code: str  #: the release's digest
    first: Seq
    cluster: str = ""  #: the short id of an earlier cluster, in a replay through a restore

    @classmethod
    def parse(cls, text: str) -> NamedCode:
        """Parse `DIGEST@BATCH` or `DIGEST@CLUSTER:BATCH`.  Raises ValueError."""
        found = _NAMED.fullmatch(text)
        if found is None or not is_code_digest(found["code"]):
            raise ValueError(
                f"expected DIGEST@BATCH, with all 40 digits of a release and a batch from 1 on, got {text!r}"
            )
        return cls(found["code"], int(found["first"]), found["cluster"] or "")

    @property
    def option(self) -> str:
        batch = f"{self.cluster}:{self.first}" if self.cluster else self.first
        return f"--code {self.code}@{batch}"


class Code(NamedTuple):
    """Where the code of a user-defined service is, and what the operator knows about which code ran."""

    service: str = ""  #: an installed service to try instead of the cluster's own
    folders: Sequence[Path] = ()  #: searched for releases, in addition to BFT_RELEASE_PATH and the installed code
    named: Sequence[NamedCode] = ()

    def require_clusters(self, earlier: Collection[str] = ()) -> None:
        """Raise InvalidArgument if code is named for a cluster other than the last one and those in `earlier`."""
        for each in self.named:
            if each.cluster and each.cluster not in earlier:
                raise InvalidArgument(
                    f"{each.option} names a cluster that is not replayed with --earlier; pass DIGEST@BATCH"
                )


class CodeInDoubt(ServiceError):
    """The operator has to name the code of batch `seq`, which was not executed."""

    def __init__(self, text: str, seq: Seq, statements: Sequence[Statement]) -> None:
        super().__init__(text)
        self.seq = seq
        self.statements = statements  # about all batches after the checkpoint, each replica's in their order


class Standing(StrEnum):
    """How the code that a replay ran relates to what the members approved."""

    IN_FORCE = "in force"
    APPROVED = "approved for other batches"
    CORRECTION = "an override that was approved afterwards"
    OVERRIDE = "an override that was not approved"
    UNAPPROVED = "never approved"


class ReleasePeriod(NamedTuple):
    """A run of consecutive batches that had the same release in force and were replayed with the same code."""

    first: Seq
    last: Seq
    in_force: str  #: "" if the state names none
    code: str
    standing: Standing

    def describe(self) -> str:
        batches = f"batches {self.first} to {self.last}: executed by the code {self.code}"
        in_force = self.in_force or "none"
        match self.standing:
            case Standing.IN_FORCE:
                return f"{batches}, which is the approved release"
            case Standing.APPROVED:
                return f"{batches}, which the members approved, but the release in force was {in_force}"
            case Standing.CORRECTION:
                return f"{batches}, with which operators overrode {in_force}; the members approved it afterwards"
            case Standing.OVERRIDE:
                return f"{batches}, with which operators overrode {in_force}, and the members have NOT APPROVED that"
        return f"{batches}, which was NEVER APPROVED; the approved release was {in_force}"


class ReleaseChoice:
    """Chooses the code for the consecutive batches after `checkpoint`, whose state says `initial`.

    More than f replicas must state other code to raise a doubt, so that faulty ones cannot make a check fail.  A
    restore cannot be undone, so it `is_wary`: one statement is enough there, until the operator has named some code.
    `cluster` selects the entries of `code.named`.  Raises InvalidArgument if they cannot apply.
    """

    def __init__(
        self,
        config: ClusterConfig,
        code: Code,
        history: ReleaseHistory,
        checkpoint: Seq,
        initial: StatedReleases,
        *,
        is_wary: bool = False,
        cluster: str = "",
    ) -> None:
        self.service: Final = code.service or config.service
        self.find: Final = cache(partial(find_by_digest, self.service, folders=code.folders))
        self.periods: Final[list[ReleasePeriod]] = []
        self._has_releases: Final = config.service != KEY_VALUE and not code.service
        self._instead: Final = installed_release(code.service) if code.service else None
        self._unconfined: Final = self._instead and self._instead.unconfined()
        self._history: Final = history
        self._statements: Final = history.statements_after(checkpoint, initial, config)
        self._is_wary: Final = is_wary
        self._cluster: Final = cluster
        self._named: Final = sorted({each for each in code.named if each.cluster == cluster}, key=attrgetter("first"))
        self._validate_named(checkpoint)

    def _validate_named(self, checkpoint: Seq) -> None:
        previous = None
        for each in self._named:
            if not self._has_releases:
                raise InvalidArgument("--code applies neither to the built-in service nor with --service; omit it")
            if each.first <= checkpoint:  # a checkpoint may not show whether another release took effect in between
                raise InvalidArgument(
                    f"{each.option} names a batch before the first one to execute; if that release still ran then, "
                    f"pass {each._replace(first=checkpoint + 1).option} instead, and otherwise omit it"
                )
            if previous is not None and previous.first == each.first:
                raise InvalidArgument(f"{previous.option} and {each.option} name the same batch; pass only one of them")
            previous = each

    def release_for(self, seq: Seq, stated: StatedReleases, config: ClusterConfig) -> Release | None:
        """Return the release for batch `seq`.  Raises CodeInDoubt, or ServiceError if it is not on this machine.

        None leaves it to Python's import, because the service is built in, or `Code.service` is not installed.
        """
        if not self._has_releases:
            is_in_force = self._unconfined is not None and self._unconfined.digest == stated.in_force
            return self._unconfined if is_in_force else self._instead
        if self._is_in_doubt(seq, stated, config):
            text = f"cannot tell which code executed batch {seq}; {self.advice(seq, stated)}"
            raise CodeInDoubt(text, seq, self._statements)
        return self.require(self.digest_for(seq, stated), f"batch {seq}")

    def digest_for(self, seq: Seq, stated: StatedReleases) -> str:
        """Return the digest of the release that the operator has named for the next batch, or of the one in force."""
        named = self._named_for(seq, stated)
        return stated.in_force if named is None else named.code

    def require(self, digest: str, needed_by: str) -> Release:
        """Return the release with this digest.  Raises ServiceError if it is not on this machine."""
        release = self.find(digest)
        if release is None:
            raise ServiceError(
                f"{needed_by} requires the release {digest}, which is not on this machine; get it from `releases` in "
                "a replica's data or from that replica's operator, or extract an approved one with `bft journal "
                f"releases --out DIR`; review it, and add its folder to {RELEASE_PATH}"
            )
        return release

    def _named_for(self, seq: Seq, stated: StatedReleases) -> NamedCode | None:
        begun = [each for each in self._named if each.first <= seq]
        if not begun:
            return None
        named = begun[-1]
        has_ended = any(each.last >= named.first and each.in_force != stated.in_force for each in self.periods)
        return None if has_ended else named

    # --- doubts

    def _is_in_doubt(self, seq: Seq, stated: StatedReleases, config: ClusterConfig) -> bool:
        """Return whether replicas state other code for the batch, in statements that the operator has not answered.

        Naming the code of a batch answers all statements that begin there or earlier.
        """
        named = self._named_for(seq, stated)
        chosen = self.digest_for(seq, stated)
        answered = 0 if named is None else named.first
        stating: dict[str, set[bytes]] = {}
        for each in self._statements:
            is_open = answered < each.first <= seq and each.reaches(seq, stated)
            if is_open and each.code != chosen and each.key in config.replica_keys:
                stating.setdefault(each.code, set()).add(each.key)
        if self._is_wary and named is None and (stating or stated.early_successors):
            return True
        weak = Quorums.of(len(config.replicas)).weak
        return not chosen or any(len(keys) >= weak for keys in stating.values())

    def advice(self, seq: Seq, stated: StatedReleases) -> str:
        """Tell the operator how to name the code of batch `seq` and of later ones."""
        if not self._has_releases:
            return "omit --service to run the approved releases"
        candidates = "; ".join(self._candidates(seq, stated))
        return (
            f"ask the replicas' operators, and pass --code wherever the code changed; the candidates are {candidates}"
        )

    def _candidates(self, seq: Seq, stated: StatedReleases) -> list[str]:
        """Describe the options that may name the code of batch `seq` and of later ones, with the reason for each."""
        reasons = self._stated_candidates(seq, stated)
        for code in stated.early_successors:
            if all(each.code != code for each in reasons):
                reasons[NamedCode(code, seq, self._cluster)] = "an approved successor, which may have run early"
        chosen = NamedCode(self.digest_for(seq, stated) or "DIGEST", seq, self._cluster)
        if chosen.code == "DIGEST":
            reason = "no release is in force; `bft release` prints the unconfined digest"
        elif chosen.code == stated.in_force:
            reason = "the release in force"
        else:
            reason = "named for the batch before"
        reasons[chosen] = f"{reason}, {reasons[chosen]}" if chosen in reasons else reason
        return [f"{each.option} ({reasons[each]})" for each in sorted(reasons, key=attrgetter("first"))]

    def _stated_candidates(self, seq: Seq, stated: StatedReleases) -> dict[NamedCode, str]:
        """Return the options that replicas have stated, each with those replicas and the batch of the last statement.

        That batch shows which of two statements has cancelled the other.
        """
        stating: dict[NamedCode, set[int]] = {}
        last: dict[NamedCode, Seq] = {}
        for each in self._statements:
            if each.reaches(seq, stated):
                option = NamedCode(each.code, max(each.first, seq), self._cluster)
                stating.setdefault(option, set()).add(each.replica)
                last[option] = max(last.get(option, 0), each.stated_at)
        reasons = {}
        listed: Counter[int] = Counter()
        for option in sorted(stating, key=lambda each: (-len(stating[each]), each.first)):
            if any(listed[replica] < _CANDIDATES_MAX for replica in stating[option]):
                listed.update(stating[option])
                reasons[option] = f"{stated_by(stating[option])} up to batch {last[option]}"
        return reasons

    # --- what was executed

    def note(self, seq: Seq, stated: StatedReleases, release: Release) -> None:
        """Record which code executes a batch."""
        self.note_approvals(stated)
        code = release.digest
        standing = self._standing(seq, stated, code)
        last = self.periods[-1] if self.periods else None
        if last is not None and (last.in_force, last.code, last.standing) == (stated.in_force, code, standing):
            self.periods[-1] = last._replace(last=seq)
        else:
            self.periods.append(ReleasePeriod(seq, seq, stated.in_force, code, standing))

    def note_approvals(self, stated: StatedReleases) -> None:
        """Mark the earlier overrides that this state approves."""
        for index, period in enumerate(self.periods):
            if period.standing is Standing.OVERRIDE and period.code in (stated.in_force, *stated.pending):
                self.periods[index] = period._replace(standing=Standing.CORRECTION)

    def _standing(self, seq: Seq, stated: StatedReleases, code: str) -> Standing:
        history = self._history
        if stated.in_force == code:
            return Standing.IN_FORCE
        is_override = self._has_releases and stated.in_force and code not in stated.early_successors
        if is_override:
            is_approved = code in stated.pending or history.last_approved_at.get(code, 0) >= seq
            return Standing.CORRECTION if is_approved else Standing.OVERRIDE
        return Standing.APPROVED if code in history.approved_at or code in stated.pending else Standing.UNAPPROVED


def stated_by(replicas: Collection[int]) -> str:
    """Say which replicas have made a statement."""
    numbers = ", ".join(map(str, sorted(replicas)))
    return f"stated by replicas {numbers}" if len(replicas) > 1 else f"stated only by replica {numbers}"
