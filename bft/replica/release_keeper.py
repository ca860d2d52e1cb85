"""Keeping the releases that a replica needs, and its `ReleaseNote`, in step with the replicated state."""

from pathlib import Path
from typing import Final

from msgspec.structs import replace

from bft.common.config.status import ApprovedTerms, ReleaseStatus
from bft.errors import ServiceError
from bft.execution.own_release import OwnRelease
from bft.execution.replicated_state import ReplicatedState
from bft.execution.running_release import Readiness
from bft.governance.versions import Versions
from bft.protocol.messages import Seq
from bft.protocol.rules.versions import NEWEST
from bft.replica import logs
from bft.replica.local_releases import LocalReleases
from bft.storage.release_note import Declared, ReleaseNote, refusal_for

_log = logs.OWN


class ReleaseKeeper:
    """Tracks the release of a custom service on one replica.

    `data` is the locked data directory, and `state` is new.  The constructor raises ServiceError if the installed code
    contradicts the declarations in force.  No file is changed until `start` is called.
    """

    def __init__(self, releases: LocalReleases, state: ReplicatedState, data: Path) -> None:
        self._releases: Final = releases
        self._code: Final = releases.installed
        self._state: Final = state
        self._running: Final = state.release
        self._data: Final = data
        self._note = _in_the_right_form(ReleaseNote.read(data, releases.installed_code), releases)
        self._written: ReleaseNote | None = None  # by this process
        self._needed_on_disk = self._note.needed
        self._has_started = False
        self._has_failed = False  # the last attempt to save
        self._logged = releases.installed_code, ""  # the running release, and its obstacle
        self._is_confined = False  # the release in force
        release = self._code.release
        if release is None:
            return
        declared = self._note.declared
        if declared is not None and (conflicts := declared.conflicts_with(self._code)):
            raise ServiceError(f"refusing to start (nothing was changed): {refusal_for(conflicts, declared.version)}")
        objections = tuple(self._code.objections)
        own = OwnRelease(release.digest, objections, self._note.overrides, self._note.inherited, tuple(releases.forms))
        self._running.known_versions = Versions(NEWEST, self._code.version)
        self._running.use_releases(own, releases, is_deferred=True)
        self._running.on_change = self._on_change

    def start(self) -> None:
        """Start saving.  Call this after recovery, just before the replica starts serving."""
        if self._code.release is None or self._has_started:
            return
        self._running.load()  # a first start has had nothing to recover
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
            self._use_note(note)
            self._save()

    def _use_note(self, note: ReleaseNote) -> None:
        self._note = note
        self._running.own = self._running.own._replace(overrides=note.overrides, inherited=note.inherited)

    def _on_change(self) -> None:
        in_force = self._state.in_force
        running = self._running
        seq = self._state.position.seq
        approved = in_force.approved_codes if running.code else ()
        self._use_note(self._note.after(seq, approved, in_force.releases.in_force_since))
        if not self._has_started:
            return
        release = self._releases.find(self.code_in_force())
        self._is_confined = release is not None and release.is_confined
        runs_installed = running.may_execute and running.code in self._releases.forms
        if seq == self._note.seq and runs_installed and not running.is_overridden:
            version = in_force.versions.service
            declarations = self._releases.forms[running.code].declarations(version)
            self._note = replace(self._note, declared=Declared(version, declarations))
        self._save()
        is_settled = running.readiness in (Readiness.READY, Readiness.NEEDS_OPERATOR)
        if not is_settled or self._logged == (running.code, running.obstacle):
            return
        self._logged = running.code, running.obstacle
        if running.may_execute:
            _log.info("executing with a release", release=running.code, installed=running.own.code, after=seq)
        else:
            _log.error("not executing requests", release=running.code, reason=running.obstacle)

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
        for code in self._needed_on_disk - note.needed:
            self._releases.discard(code)
        self._needed_on_disk = note.needed
        self._written = note
        self._has_failed = False

    @property
    def installed_code(self) -> str:
        """The digest of the installed release, in the form that the cluster knows."""
        return self._running.own.code

    def code_in_force(self) -> str:
        """Return the digest of the release in force.

        On a replica that is not executing, the note may contain a later digest than the state does.
        """
        if self._state.position.seq < self._note.seq and self._note.in_force:
            return self._note.in_force
        return self._state.in_force.approved_code

    def status(self) -> ReleaseStatus | None:
        """Return the release's part of the replica's status, or None for the built-in service."""
        in_force = self._state.in_force
        if self._code.release is None:
            return None
        running = self._running
        own = running.own
        successor = in_force.releases.successor(own.code)
        obstacle = "" if successor is None or not running.may_execute else running.obstacle_to(successor)
        return ReleaseStatus(
            code=own.code,
            is_bound=running.readiness is not Readiness.NEEDS_LATER_STATE,
            may_execute=not running.obstacle,
            is_overridden=running.is_overridden,
            running=running.code,
            obstacle=running.obstacle,
            is_published=in_force.releases.is_published,
            successors=[each.release.code for each in in_force.releases.successors],
            terms=[
                ApprovedTerms(versions=str(each.release.versions), declarations_digest=each.declarations_digest.hex())
                for each in in_force.releases.successors
            ],
            is_confined=self._is_confined,
            objection=next(iter(own.objections), obstacle),
        )


def _in_the_right_form(note: ReleaseNote, releases: LocalReleases) -> ReleaseNote:
    """Let other code override an unconfined release only in its unconfined form, which every replica can run.

    The operator passes the digest that `bft release` prints, which knows nothing about the cluster.  An approval of
    the confined form makes no difference, because a lagging replica has not seen it.
    """
    overrides = dict(note.overrides)
    for digest, override in note.overrides.items():
        replaced = releases.find(digest)
        release = releases.find(override.code)
        if replaced and release and not replaced.is_confined:
            overrides[digest] = override._replace(code=release.unconfined().digest)
    return replace(note, overrides=overrides)
