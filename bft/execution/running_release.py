"""The code with which this process executes: which release the next batch needs, and whether the process has it.

Nothing here is part of the replicated state, so it may differ between replicas.  It decides whether a replica executes
a batch, and what the replica says about its releases (`bft.governance.releases`).
"""

from collections.abc import Callable
from enum import Enum, auto
from functools import cache, partial
from hashlib import sha256
from typing import Final

from bft.execution.in_force import InForce
from bft.execution.own_release import OwnRelease, ReleaseStore, encode_declarations
from bft.execution.position import Position
from bft.execution.service_calls import ServiceCalls
from bft.governance.releases import Override, Place, Successor
from bft.governance.versions import UnknownVersion, UpgradeCommand
from bft.protocol.contract.state_machine import StateMachine
from bft.protocol.messages import Seq
from bft.protocol.quorum import Quorums
from bft.protocol.values.declarations import declarations_of


class Readiness(Enum):
    """Whether this process can execute the next batch."""

    READY = auto()
    NEEDS_NEW_PROCESS = auto()  # the release is on this machine, but this process cannot import it
    NEEDS_OPERATOR = auto()  # the release is missing or cannot run; `obstacle` says why
    NEEDS_LATER_STATE = auto()  # the state has a retired version, or names no release


class RunningRelease:
    """Follows what is in force.  Until `use_releases` is called, the state's first service executes every batch.

    `use_service` is called with the service of each release that is loaded.
    """

    def __init__(
        self, in_force: InForce, position: Position, calls: ServiceCalls, use_service: Callable[[StateMachine], None]
    ) -> None:
        self._in_force: Final = in_force
        self._position: Final = position
        self._calls: Final = calls
        self._use_service: Final = use_service

        # What the replica has and knows.
        self.known_versions = in_force.versions  # by bft and the installed release
        self.own = OwnRelease()
        self.replica_keys: tuple[bytes, ...] = ()  # of the current epoch
        self._store: ReleaseStore | None = None  # only a replica of a custom service has one
        self._may_import = True
        self._loaded = ""  # the release of the current service

        # The result of `choose`.
        self.code = ""  # the release that executes the next batch
        self.readiness = Readiness.READY
        self.obstacle = ""
        self.on_change: Callable[[], None] = lambda: None
        self._reported: object = None

        # For the statements.
        self._approved_code = ""
        self._since: Seq = 0  # `code` has executed the later batches, all of them under `_approved_code`
        self._first_place: Place | None = None  # the first at which this process could declare an override

    @property
    def may_execute(self) -> bool:
        return self.readiness is Readiness.READY

    @property
    def is_overridden(self) -> bool:
        """Whether the operator has replaced the release in force."""
        return bool(self.code) and self._own_override == self.code != self._in_force.approved_code

    def knows(self, command: bytes) -> bool:
        """Return whether this code knows the versions of an upgrade, which may not name a release.

        A malformed command also returns True, because executing it changes nothing.
        """
        try:
            versions, code = UpgradeCommand.decode(command)
        except ValueError:
            return True
        return self.known_versions.includes(versions) and not code

    def encoded_declarations(self, version: int) -> bytes:
        """Return the declarations of the running release for a version of the service, as JSON."""
        return _encoded_declarations(type(self._calls.service), version)

    # --- choosing the release

    def use_releases(self, own: OwnRelease, store: ReleaseStore, *, is_deferred: bool = False) -> None:
        """Take the code of each batch from `store`.

        If `is_deferred`, only `load` imports one, because the saved state may need another release.
        """
        self.own = own
        self._store = store
        self._may_import = not is_deferred
        self.choose()

    def load(self) -> None:
        """Import the release that the current state needs.  Call this when a replica starts, before it serves.

        A later import takes a new process even if it is the first, so that every replica imports under the same
        conditions.  For example, a context variable that is set during a round would not reach the next one.
        """
        self._may_import = True
        self.choose()
        self._may_import = False

    def on_state_adopted(self) -> None:
        """Choose the release for another state.  Raises UnknownVersion."""
        self._since = self._position.seq
        self.choose()

    def choose(self) -> None:
        """Choose and load the release for the next batch.  Raises UnknownVersion, after which nothing may be executed.

        A state that is too old raises nothing.  A replica with a new disk begins with the state of the founding, and
        a faulty peer may hand it any state that was ever certified.
        """
        in_force = self._in_force
        versions = in_force.versions
        if versions.bft > self.known_versions.bft:
            raise UnknownVersion(versions, self.known_versions)
        if self._store is None:
            if versions.service > self.known_versions.service:
                raise UnknownVersion(versions, self.known_versions)
            self.readiness = Readiness.NEEDS_LATER_STATE if versions.is_retired else Readiness.READY
            return
        approved = in_force.approved_code
        switch = in_force.releases.in_force_since
        code = "" if versions.is_retired else self.own.code_after(self._position.seq, approved, switch)
        # A statement covers one release in force, even if the same code overrides the next one too.
        if (code, approved) != (self.code, self._approved_code):
            self.code = code
            self._approved_code = approved
            self._since = self._position.seq
        if len(self.own.forms) > 1:
            successors = reversed(in_force.approved_codes[1:])
            self.own = self.own.named_by([*successors, code, approved, *self._common_overrides()])
        self.readiness, self.obstacle = self._prepare(self._store)
        choice = (versions, in_force.approved_codes, switch, code, self.readiness, self.obstacle)
        if choice != self._reported:
            self._reported = choice
            self.on_change()

    def _prepare(self, store: ReleaseStore) -> tuple[Readiness, str]:
        """Load the chosen release, unless this process has imported another one, whose effects nothing can undo."""
        if not self.code:
            return Readiness.NEEDS_LATER_STATE, ""
        if self._loaded != self.code:
            try:
                store.require(self.code)
                is_importable = store.imported == self.code or (store.imported is None and self._may_import)
                if not is_importable:
                    return Readiness.NEEDS_NEW_PROCESS, ""
                self._use_service(store.load(self.code))
            except ValueError as error:
                return Readiness.NEEDS_OPERATOR, str(error)
            self._loaded = self.code
        if objection := self._objection():
            return Readiness.NEEDS_OPERATOR, objection
        return Readiness.READY, ""

    def _objection(self) -> str:
        """Return why the loaded release may not execute, or ""."""
        version = self._in_force.versions.service
        if self.code == self.own.code and self.own.objections:
            return self.own.objections[0]
        if self._calls.service.version < version:
            return f"it does not know version {version} of the service"
        if missing := self._missing_override():
            return f"the other replicas override it; stop this one, and run `bft replica override DIR {missing}`"
        return ""

    def _missing_override(self) -> str:
        """Return the form of the installed release with which f + 1 replicas override, if this one should too, or "".

        A replica with a new disk knows of no override, and without the replaced release it cannot correct the form of
        one.  Only the installed release counts, because up to version 4 a faulty replica can repeat the statements
        after a switch, and must not stop the others.
        """
        installed = (self.own.code, *self.own.forms)
        common = [code for code in self._common_overrides() if code in installed]
        should_follow = not self._own_override or (self.is_overridden and self.code in installed)
        return common[0] if common and should_follow and self.code not in common else ""

    def _common_overrides(self) -> list[str]:
        """Return the releases with which f + 1 replicas override."""
        overrides = self._in_force.releases.overrides
        declared = [overrides[key] for key in self.replica_keys if key in overrides]
        return [code for code in declared if declared.count(code) >= Quorums.of(len(self.replica_keys)).weak]

    @property
    def _own_override(self) -> str:
        in_force = self._in_force
        return self.own.override_of(in_force.approved_code, self._position.seq, in_force.releases.in_force_since)

    # --- what the replica says about its releases

    def statement_due(self, key: bytes) -> bytes | None:
        """Return the subject of the READY that the replica with this key should send about a release, or None."""
        approved = self._in_force.approved_code
        releases = self._in_force.releases
        if not (self.may_execute and self.code and approved):
            return None
        # The release in force is declared too, to take back an override that was cancelled or ordered after its end.
        is_lasting = self.is_overridden or self.code == approved
        place = releases.next_place(key, approved, self._in_force.rules)
        self._first_place = self._first_place or place
        # An earlier process may have signed another decision for this place, which a faulty peer could still submit.
        must_use_place = bool(self._own_override) and place is not None and place == self._first_place
        if is_lasting and (must_use_place or releases.overrides.get(key, approved) != self.code):
            return Override(self.code, self._since, place).encode()
        # The release in force is its own successor if only the version of execution changes.
        for code in (approved, self.own.code):
            successor = releases.successor(code)
            if successor is not None and key not in successor.ready and not self.obstacle_to(successor):
                return successor.release.encode()
        return None

    def obstacle_to(self, successor: Successor) -> str:
        """Return why this replica is not ready for a successor that is installed or already in force, or ""."""
        code, versions, _ = successor.release
        store = self._store
        if store is None:
            return "the service is built in"
        if code == self._in_force.approved_code:
            code = self.code
            known = self.known_versions._replace(service=self._calls.service.version)
            declarations: Callable[[int], bytes] = self.encoded_declarations
        elif self.own.objections:
            return self.own.objections[0]
        else:
            known = self.known_versions
            declarations = partial(store.installed_declarations, code)
        if not known.includes(versions):
            return f"the release was approved for version {versions}, but this replica only knows {known}"
        if sha256(declarations(versions.service)).digest() != successor.declarations_digest:
            return "the operations, tables or defaults that the release declares here differ from its proposal"
        if not (store.is_kept(self.code) and store.is_kept(code)):
            return "the replica could not save the releases in its data directory; see its log"
        return ""


@cache  # any client may request this, and is only charged for the bytes
def _encoded_declarations(service: type[StateMachine], version: int) -> bytes:
    return encode_declarations(declarations_of(service, version))
