"""Keeping the releases that a replica needs, and its `ReleaseNote`, in step with the replicated state."""

from pathlib import Path
from typing import Final

import structlog
from msgspec.structs import replace

from bft.common.config.status import ApprovedTerms, ReleaseStatus
from bft.common.releases.dependencies import dependency_warnings
from bft.errors import ServiceError
from bft.execution.governance.versions import Versions
from bft.execution.own_release import Inherited, OwnRelease
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.messages import Seq
from bft.protocol.rules.versions import NEWEST
from bft.replica.local_releases import LocalReleases
from bft.replica.storage.release_note import Declared, ReleaseNote, refusal_for

_log = structlog.get_logger()


class ReleaseKeeper:
    """Tracks the release of a custom service on one replica.

    `data` is the locked data directory, and `state` is new.  The constructor raises ServiceError if the installed code
    contradicts the declarations in force.  No file is changed until `start` is called.
    """

    def __init__(self, releases: LocalReleases, state: ReplicatedState, data: Path) -> None:
        self._releases: Final = releases
        self._code: Final = releases.installed
        self._state: Final = state
        self._data: Final = data
        self._note = self._written = ReleaseNote.read(data)
        self._has_started = False
        self._has_failed = False  # the last attempt to save
        self._logged = releases.installed_code, ""  # the running release, and its obstacle
        release = self._code.release
        if release is None:
            return
        self._warnings = dependency_warnings(release)
        self._check_declarations()
        self._note = self._note.taken_over(release.digest)
        own = OwnRelease(release.digest, tuple(self._code.objections))
        state.in_force.known_versions = Versions(NEWEST, self._code.version)
        state.in_force.use_releases(self._with_note(own), releases, is_deferred=True)
        state.in_force.on_release_change = self._on_change

    def _with_note(self, own: OwnRelease) -> OwnRelease:
        note = self._note
        inherited = note.inherited or Inherited()
        return own._replace(
            overrides=note.overrides,
            override_ends=note.override_ends,
            override_switches=note.override_switches,
            inherited=inherited,
        )

    def _check_declarations(self) -> None:
        declared = self._note.declared
        conflicts = [] if declared is None else declared.conflicts_with(self._code)
        if declared is None or not conflicts:
            return
        refusal = refusal_for(conflicts, declared.version)
        if declared.is_binding:
            raise ServiceError(f"refusing to start (nothing was changed): {refusal}")
        _log.warning("a cluster that binds its release would refuse this start", reason=refusal)

    def start(self) -> None:
        """Start saving.  Call this after recovery, just before the replica starts serving."""
        if self._code.release is None or self._has_started:
            return
        self._state.in_force.load_release()  # a first start has had nothing to recover
        self._has_started = True
        for objection in self._code.objections:
            _log.warning("this service cannot be a release", reason=objection)
        self._releases.remove_stale_copies()
        self._on_change()

    def on_saved(self, checkpoint: Seq) -> None:
        """Drop what a start from this checkpoint does not need, and retry a failed save.  Call this regularly."""
        if not self._has_started:
            return
        note = self._note.once_saved(checkpoint)
        if note != self._note or self._has_failed:
            self._note = note
            self._state.in_force.own = self._with_note(self._state.in_force.own)
            self._save()

    def _on_change(self) -> None:
        in_force = self._state.in_force
        seq = self._state.position.seq
        approved = in_force.approved_codes if in_force.is_bound else ()
        self._note = self._note.after(seq, approved, in_force.releases.in_force_since)
        in_force.own = self._with_note(in_force.own)
        if not self._has_started:
            return
        runs_installed = in_force.may_execute and in_force.running == in_force.own.code
        if seq == self._note.seq and runs_installed and not in_force.is_overridden:
            version = in_force.versions.service
            declared = Declared(version, in_force.is_bound, self._code.declarations(version))
            self._note = replace(self._note, declared=declared)
        self._save()
        if in_force.is_switching or self._logged == (in_force.running, in_force.obstacle):
            return
        self._logged = in_force.running, in_force.obstacle
        if not in_force.obstacle:
            _log.info("executing with a release", release=in_force.running, installed=in_force.own.code, after=seq)
        else:
            _log.error("not executing requests", release=in_force.running, reason=in_force.obstacle)

    def _save(self) -> None:
        note = self._note
        try:
            for code in sorted(note.needed):
                self._releases.keep(code)
            if note != self._written:
                note.write(self._data)
        except OSError as error:
            if not self._has_failed:
                _log.warning(
                    "could not save the releases, so the replica is not ready for a successor", error=str(error)
                )
            self._has_failed = True
            return
        for code in self._written.needed - note.needed:
            self._releases.discard(code)
        self._written = note
        self._has_failed = False

    def code_in_force(self) -> str:
        """Return the digest of the release in force.

        On a replica that is not executing, the note may contain a later digest than the state does.
        """
        if self._state.position.seq < self._note.seq and self._note.approved:
            return self._note.approved[0]
        return self._state.in_force.approved_code

    def status(self) -> ReleaseStatus | None:
        """Return the release's part of the replica's status, or None for the built-in service."""
        in_force = self._state.in_force
        if self._code.release is None:
            return None
        own = in_force.own
        successor = in_force.releases.successor(own.code)
        obstacle = "" if successor is None or not in_force.may_execute else in_force.obstacle_to(successor)
        return ReleaseStatus(
            code=own.code,
            is_bound=in_force.is_bound,
            may_execute=not in_force.obstacle,
            is_overridden=in_force.is_overridden,
            running=in_force.running,
            obstacle=in_force.obstacle,
            is_published=in_force.releases.is_published,
            successors=[each.release.code for each in in_force.releases.successors],
            terms=[
                ApprovedTerms(versions=str(each.release.versions), declarations_digest=each.declarations_digest.hex())
                for each in in_force.releases.successors
            ],
            warnings=self._warnings,
            objection=next(iter(own.objections), obstacle),
        )
