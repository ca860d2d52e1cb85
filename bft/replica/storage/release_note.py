"""The `release.json` file in a data directory, which stores what the replica last knew about the service's releases.

A replica starts from an old checkpoint, so it may need releases that are no longer in force.  This note lists them,
together with the operator's overrides.  It also contains the declarations in force, so that code that contradicts them
is refused at the start.  Without the note, a replica executes with the release in force.
"""

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec.json
from msgspec import Struct
from msgspec.structs import replace

from bft.common.releases.inspection import Inspection
from bft.execution.own_release import Inherited
from bft.protocol.messages import Seq
from bft.protocol.values.declarations import Declarations, conflicts_between
from bft_crypto import files

FILE_NAME: Final = "release.json"


class Declared(Struct, frozen=True):
    """The declarations of the release in force, for the version of the service that was in force."""

    version: int
    is_binding: bool  # the cluster binds its release
    declarations: Declarations

    def conflicts_with(self, service: Inspection) -> list[str]:
        """Return the conflicts between these declarations and those of `service` (see `conflicts_between`).

        Code that does not know this version cannot execute under it, and so has no conflicts.
        """
        if service.version < self.version:
            return []
        return conflicts_between(self.declarations, service.declarations(self.version), self.version)


class ReleaseNote(Struct, frozen=True):
    """The content of `release.json`."""

    seq: Seq = 0  # the last executed batch
    approved: tuple[str, ...] = ()  # the release in force and its successors; none if the cluster binds no release
    in_force_since: Seq = 0  # see `Releases.in_force_since`
    declared: Declared | None = None
    replaced: tuple[str, ...] = ()  # the earlier releases that may have been in force since the saved checkpoint
    switched_at: Seq = 0  # a batch after which none of them has been in force
    overrides: dict[str, str] = {}  # the release that the operator runs instead of each of these
    override_ends: dict[str, Seq] = {}  # the batch of the next switch, for the overrides that it has ended
    override_switches: dict[str, Seq] = {}  # the `in_force_since` to which each override is tied, once it is known
    inherited: Inherited | None = None  # None in a note of 0.3 or earlier
    override: str = ""  # the override of the release in force, in the form that 0.3 reads and writes
    is_from_0_2: bool = False  # only 0.4 reads it, after a rollback, and would take its absence for true

    @property
    def needed(self) -> set[str]:
        """The releases with which the replica may have to execute, now or after a restart."""
        inherited = self.inherited or Inherited()
        return {*self.approved, *self.replaced, *self.overrides.values(), inherited.code} - {""}

    @property
    def executed_after_start(self) -> set[str]:
        """The `needed` releases, without the successors and without those that an override keeps from running."""
        inherited = self.inherited or Inherited()
        in_force = {*self.approved[:1], *self.replaced, inherited.code} - {""}
        back_in_force = set(filter(self._has_ended, self.approved[:1]))
        return (in_force - self.overrides.keys()) | back_in_force | set(self.overrides.values())

    def taken_over(self, installed: str) -> "ReleaseNote":
        """Return a note of 0.3 or earlier in today's form.  Such a replica has only the installed release."""
        if self.inherited is not None:
            return self
        if not self.approved:
            return replace(self, inherited=Inherited())
        if installed and installed == self.override:
            overrides = {self.approved[0]: installed, **self.overrides}
            return replace(self, inherited=Inherited(self.approved[0], self.seq), overrides=overrides)
        code = installed if installed in self.approved else self.approved[0]
        return replace(self, inherited=Inherited(code, self.seq))

    def after(self, seq: Seq, approved: tuple[str, ...], in_force_since: Seq = 0) -> "ReleaseNote":
        """Return the note for the state after batch `seq`.  A replay of earlier batches changes nothing."""
        if seq < self.seq:
            return self
        note = replace(self, seq=seq, approved=approved, in_force_since=in_force_since)
        if seq:  # a new disk begins with the founding state, whichever release is in force
            note = note.tied()
        if in_force_since != self.in_force_since:
            note = replace(note, switched_at=seq)
        if not self.approved and approved and seq:
            return replace(note, inherited=Inherited(approved[0], seq))
        if self.approved and approved[:1] != self.approved[:1]:
            old = self.approved[0]
            note = replace(note, replaced=(*self.replaced, old), switched_at=seq)
            # At 0, a restored state only replaces the one of the founding.
            if seq and old in self.overrides and self.override_switches.get(old, 0) <= self.in_force_since:
                note = replace(note, override_ends={old: seq} | self.override_ends)
        return note

    def tied(self) -> "ReleaseNote":
        """Tie an override of the release in force to the last switch, unless it already has one."""
        current = {code: self.in_force_since for code in self.approved[:1] if code in self.overrides}
        return replace(self, override_switches=current | self.override_switches)

    def _has_ended(self, replaced: str) -> bool:
        switch = self.override_switches.get(replaced, self.in_force_since)
        if switch != self.in_force_since:
            return switch < self.in_force_since
        return replaced in self.override_ends or (replaced in self.replaced and replaced not in self.approved[:1])

    def once_saved(self, checkpoint: Seq) -> "ReleaseNote":
        """Return the note without the releases and overrides that a start from this checkpoint does not need."""
        note = self.tied() if checkpoint else self
        if self.inherited is not None and checkpoint >= self.inherited.until:
            note = replace(note, inherited=Inherited())
        if checkpoint >= self.switched_at:
            overrides = {code: other for code, other in self.overrides.items() if not self._has_ended(code)}
            switches = {code: seq for code, seq in note.override_switches.items() if code in overrides}
            note = replace(note, replaced=(), overrides=overrides, override_ends={}, override_switches=switches)
        return note

    def overriding(self, replaced: str, code: str, others: Iterable["ReleaseNote"] = ()) -> "ReleaseNote":
        """Return the note with `code` running instead of `replaced`.  They are the same to cancel an override.

        The override is tied to the latest switch in this note or in those of the operator's other replicas.  If that
        switch was to another release, it is tied to the next switch to `replaced` that the replica sees.
        """
        ends = {each: seq for each, seq in self.override_ends.items() if each != replaced}
        switches = {each: seq for each, seq in self.override_switches.items() if each != replaced}
        latest = max([self, *others], key=lambda note: note.seq)
        if replaced in latest.approved[:1]:
            switches[replaced] = latest.in_force_since
        overrides = self.overrides | {replaced: code}
        return replace(self, overrides=overrides, override_ends=ends, override_switches=switches)

    @classmethod
    def read(cls, data: Path) -> "ReleaseNote":
        """Return the note, or an empty one if the file is missing or cannot be read."""
        with suppress(OSError, ValueError):
            return msgspec.json.decode((data / FILE_NAME).read_bytes(), type=cls)
        return cls()

    def write(self, data: Path) -> None:
        """Replace the file durably.  Raises OSError."""
        override = self.overrides.get(self.approved[0], "") if self.approved else ""
        files.replace(data / FILE_NAME, msgspec.json.encode(replace(self, override=override)), mode=0o600)


def refusal_for(conflicts: list[str], version: int) -> str:
    """Return a one-line error message for code whose declarations conflict with the version in force."""
    more = f" (and {len(conflicts) - 1} more: see `bft.testing.check_declarations`)" if len(conflicts) > 1 else ""
    return f"the installed code changes version {version} of the service, which is in force: {conflicts[0]}{more}"
