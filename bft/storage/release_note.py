"""The `release.json` file in a data directory, which says which releases the replica needs after a restart.

The state names only the release that is in force at its own batch, and a replica starts from an old checkpoint.  The
note therefore lists every release since then, together with the operator's overrides, which are in no state.  It also
contains the declarations in force, so that code that contradicts them is refused at the start.  Without the note, a
replica executes with the release in force.
"""

from collections.abc import Iterable
from pathlib import Path
from typing import Final

import msgspec.json
from msgspec import Struct
from msgspec.structs import replace

from bft.execution.own_release import Inherited, OwnOverride
from bft.protocol.messages import Seq
from bft.protocol.values.declarations import Declarations, conflicts_between
from bft.releases.inspection import Inspection
from bft_crypto import files

FILE_NAME: Final = "release.json"


class Declared(Struct, frozen=True):
    """The declarations of the release in force, for the version of the service that was in force."""

    version: int
    declarations: Declarations
    is_binding: bool = True  # 0.5 wrote False while its state named no release, and requires the field

    def conflicts_with(self, service: Inspection) -> list[str]:
        """Return the conflicts between these declarations and those of `service` (see `conflicts_between`).

        Code that does not know this version cannot execute under it, and so has no conflicts.
        """
        if service.version < self.version:
            return []
        return conflicts_between(self.declarations, service.declarations(self.version), self.version)


class ReleaseNote(Struct, frozen=True):
    """What a replica knew about the releases after batch `seq`."""

    seq: Seq = 0
    approved: tuple[str, ...] = ()  # the release in force and its successors; none before the replica has a state
    in_force_since: Seq = 0  # see `Releases.in_force_since`
    declared: Declared | None = None
    replaced: tuple[str, ...] = ()  # the earlier releases that may have been in force since the saved checkpoint
    switched_at: Seq = 0  # a batch after which none of them has been in force
    overrides: dict[str, OwnOverride] = {}  # by the release that each one replaces
    inherited: Inherited = Inherited()

    @property
    def in_force(self) -> str:
        """The release in force, or "" before the replica has a state."""
        return self.approved[0] if self.approved else ""

    @property
    def needed(self) -> set[str]:
        """The releases with which the replica may have to execute, now or after a restart."""
        overriding = [override.code for override in self.overrides.values()]
        return {*self.approved, *self.replaced, *overriding, self.inherited.code} - {""}

    @property
    def executed_after_start(self) -> set[str]:
        """The `needed` releases, without the successors and without those that an override keeps from running."""
        executed = {self.in_force, *self.replaced, self.inherited.code} - self.overrides.keys()
        if self.in_force in self.overrides and self._has_override_ended(self.in_force):
            executed.add(self.in_force)
        overriding = {override.code for override in self.overrides.values()}
        return (executed | overriding) - {""}

    def instead_of(self, code: str) -> str:
        """Return the release that overrides `code`, or `code` itself."""
        return self.overrides[code].code if code in self.overrides else code

    # --- changes

    def after(self, seq: Seq, approved: tuple[str, ...], in_force_since: Seq = 0) -> ReleaseNote:
        """Return the note for the state after batch `seq`.  A replay of earlier batches changes nothing."""
        if seq < self.seq:
            return self
        note = replace(self, seq=seq, approved=approved, in_force_since=in_force_since)
        if seq:  # a new disk begins with the founding state, whichever release is in force
            note = _with_override_started(note)
        if in_force_since != self.in_force_since:
            note = replace(note, switched_at=seq)
        old = self.in_force
        if old in ("", note.in_force):
            return note
        note = replace(note, replaced=(*self.replaced, old), switched_at=seq)
        override = self.overrides.get(old)
        # At 0, a restored state only replaces the one of the founding.
        if seq and override and override.end is None and (override.start or 0) <= self.in_force_since:
            note = _with_override(note, old, override._replace(end=seq))
        return note

    def once_saved(self, checkpoint: Seq) -> ReleaseNote:
        """Return the note without the releases and overrides that a start from this checkpoint does not need."""
        note = _with_override_started(self) if checkpoint else self
        if checkpoint >= self.inherited.until:
            note = replace(note, inherited=Inherited())
        if checkpoint >= self.switched_at:
            lasting = [code for code in note.overrides if not self._has_override_ended(code)]
            overrides = {code: note.overrides[code]._replace(end=None) for code in lasting}
            note = replace(note, replaced=(), overrides=overrides)
        return note

    def overriding(self, replaced: str, code: str, others: Iterable[ReleaseNote] = ()) -> ReleaseNote:
        """Return the note with `code` running instead of `replaced`.  They are the same to cancel an override.

        The override starts at the latest switch in this note or in those of the operator's other replicas.  If that
        switch was to another release, it starts at the next switch to `replaced` that the replica sees.
        """
        latest = max([self, *others], key=lambda note: note.seq)
        start = latest.in_force_since if latest.in_force == replaced else None
        return _with_override(self, replaced, OwnOverride(code, start))

    def _has_override_ended(self, replaced: str) -> bool:
        override = self.overrides[replaced]
        if override.start is not None and override.start != self.in_force_since:
            return override.start < self.in_force_since
        return override.end is not None or (replaced in self.replaced and replaced != self.in_force)

    # --- the file

    @classmethod
    def read(cls, data: Path, installed: str = "") -> ReleaseNote:
        """Return the note, or an empty one if the file is missing or cannot be read.

        `installed` is the digest of the installed release.  Without it, only `seq`, `approved`, `in_force_since` and
        `declared` are certain to be right.
        """
        try:
            stored = msgspec.json.decode((data / FILE_NAME).read_bytes(), type=_Stored)
        except OSError, ValueError:
            return cls()
        if stored.inherited is None and stored.approved:
            stored = _converted_from_0_3(stored, installed)
        return cls(
            seq=stored.seq,
            approved=stored.approved,
            in_force_since=stored.in_force_since,
            declared=stored.declared if stored.declared and stored.declared.is_binding else None,
            replaced=stored.replaced,
            switched_at=stored.switched_at,
            overrides={
                replaced: OwnOverride(code, stored.override_switches.get(replaced), stored.override_ends.get(replaced))
                for replaced, code in stored.overrides.items()
            },
            inherited=stored.inherited or Inherited(),
        )

    def write(self, data: Path) -> None:
        """Replace the file durably.  Raises OSError."""
        overrides = self.overrides.items()
        stored = _Stored(
            seq=self.seq,
            approved=self.approved,
            in_force_since=self.in_force_since,
            declared=self.declared,
            replaced=self.replaced,
            switched_at=self.switched_at,
            overrides={replaced: each.code for replaced, each in overrides},
            override_switches={replaced: each.start for replaced, each in overrides if each.start is not None},
            override_ends={replaced: each.end for replaced, each in overrides if each.end is not None},
            inherited=self.inherited,
        )
        files.replace(data / FILE_NAME, msgspec.json.encode(stored), mode=0o600)


def _with_override(note: ReleaseNote, replaced: str, override: OwnOverride) -> ReleaseNote:
    return replace(note, overrides=note.overrides | {replaced: override})


def _with_override_started(note: ReleaseNote) -> ReleaseNote:
    """Let an override of the release in force start at the last switch, unless it already has a start."""
    override = note.overrides.get(note.in_force)
    if override is None or override.start is not None:
        return note
    return _with_override(note, note.in_force, override._replace(start=note.in_force_since))


class _Stored(Struct, frozen=True, omit_defaults=True):
    """The format of the file.  The previous release must read it too, or a rollback would lose an override."""

    seq: Seq = 0
    approved: tuple[str, ...] = ()
    in_force_since: Seq = 0
    declared: Declared | None = None
    replaced: tuple[str, ...] = ()
    switched_at: Seq = 0
    overrides: dict[str, str] = {}  # these three contain the fields of each `OwnOverride`
    override_switches: dict[str, Seq] = {}
    override_ends: dict[str, Seq] = {}
    inherited: Inherited | None = None  # None in a note of 0.3 or earlier
    override: str = ""  # only in such a note: the release that ran instead of the one in force


def _converted_from_0_3(stored: _Stored, installed: str) -> _Stored:
    """A replica of 0.3 kept no releases, and ran the installed one if that was approved or overriding."""
    in_force = stored.approved[0]
    if installed and installed == stored.override:
        overrides = {in_force: installed, **stored.overrides}
        return replace(stored, inherited=Inherited(in_force, stored.seq), overrides=overrides)
    code = installed if installed in stored.approved else in_force
    return replace(stored, inherited=Inherited(code, stored.seq))


def refusal_for(conflicts: list[str], version: int) -> str:
    """Return a one-line error message for code whose declarations conflict with the version in force."""
    more = f" (and {len(conflicts) - 1} more: `bft cluster upgrade` lists them all)" if len(conflicts) > 1 else ""
    return f"the installed code changes version {version} of the service, which is in force: {conflicts[0]}{more}"
