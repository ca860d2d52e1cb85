"""The members' decisions that execution must obey: the policy, the settings, the versions and the releases."""

from collections.abc import Callable, Mapping
from functools import cache
from hashlib import sha256
from typing import Final

from bft.execution.governance.policy import Policy
from bft.execution.governance.releases import Override, Place, Releases, Successor
from bft.execution.governance.settings import encode_settings
from bft.execution.governance.versions import UnknownVersion, UpgradeCommand, Versions
from bft.execution.own_release import OwnRelease, ReleaseStore, encode_declarations
from bft.execution.position import Position
from bft.execution.service_calls import ServiceCalls
from bft.execution.state.store import Store, SystemRecords
from bft.execution.state.system_records import SystemRecord
from bft.protocol.contract.state_machine import StateMachine
from bft.protocol.messages import Seq
from bft.protocol.quorum import Quorums
from bft.protocol.rules.bounds import Bounds
from bft.protocol.rules.refusals import RefusalKind
from bft.protocol.rules.versions import NEWEST, Rules, nearest_rules
from bft.protocol.values.declarations import declarations_of


class InForce:
    """The `GovernedState` that admin commands modify.  A new state uses the newest versions that this code knows."""

    def __init__(self, store: Store, position: Position, calls: ServiceCalls) -> None:
        self._keys: Final = store.application
        self._position: Final = position
        self._calls: Final = calls
        self.records: Final = SystemRecords(store.system)
        self.policy = Policy()
        self.settings: Mapping[str, int] = {}  # values set by admin commands; replaced, never modified in place
        self._pending_settings: Mapping[str, int] | None = None  # in force after this batch
        self.known_versions = Versions(NEWEST, calls.service.version)  # by bft and the installed release
        self.own = OwnRelease()
        self.releases: Final = Releases(self.records)
        self.replica_keys: tuple[bytes, ...] = ()  # of the current epoch
        self._store: ReleaseStore | None = None  # only a replica of a custom service has one
        self.running = ""  # the release that executes the next batch
        self._running_since: Seq = 0
        self._first_place: Place | None = None  # the first at which this process could declare an override
        self._loaded: str | None = None  # the release of the current service
        self._may_import = True
        self.is_switching = False  # `running` is on this machine, but only a new process can import it
        self.obstacle = ""  # why `running` cannot execute here
        self.may_execute = True  # changes between batches
        self.on_release_change: Callable[[], None] = lambda: None  # after a batch, or when a state was adopted
        self.on_service_change: Callable[[], None] = lambda: None
        self._judged: object = None
        self.versions = self.known_versions
        self._pending_versions: Versions | None = None  # in force after this batch

    @property
    def rules(self) -> Rules:
        """The version of bft's rules that is in force."""
        return self._keys.rules

    @property
    def next_offset(self) -> int:
        return self._position.next_offset

    def load(self, policy: Policy, settings: Mapping[str, int], versions: Versions) -> None:
        """Load the decisions of an adopted state.  Raises UnknownVersion."""
        self._enforce(policy)
        self._use_settings(settings)
        self.releases.load()
        self._running_since = self._position.seq
        self.use_versions(versions)

    # --- the policy

    def set_policy(self, policy: Policy) -> None:
        """Enforce the policy from the next operation onwards, until it is replaced or another state is adopted."""
        self.records.put(SystemRecord.POLICY, policy.record)
        self._enforce(policy)

    def _enforce(self, policy: Policy) -> None:
        self.policy = policy
        base = self._calls.hooks.quota_prefix
        self._keys.set_quotas({base + prefix: limits for prefix, limits in policy.quotas.items()})

    # --- the settings

    @property
    def limit_bounds(self) -> Mapping[str, Bounds]:
        return self._calls.hooks.limit_bounds

    def change_settings(self, change: Mapping[str, int]) -> None:
        """Change settings with effect from the next batch, so that a whole batch runs under the same limits."""
        self._pending_settings = {**(self._pending_settings or self.settings), **change}
        self.records.put(SystemRecord.SETTINGS, encode_settings(self._pending_settings))

    def use_pending_settings(self) -> bool:
        """Apply the settings changed by the batch that just ended.  Return False if there were none."""
        if self._pending_settings is None:
            return False
        self._use_settings(self._pending_settings)
        return True

    def _use_settings(self, settings: Mapping[str, int]) -> None:
        self.settings = settings
        self._pending_settings = None
        hooks = self._calls.hooks
        hooks.set_limits({key: settings.get(key, first) for key, first in hooks.first_limits.items()})

    # --- the versions

    def upgrade(self, command: UpgradeCommand) -> None:
        """Switch to new versions after this batch, so that older code can still finish the batch.

        Raises ApplicationError if the batch already contains an upgrade, which this one would undo.
        """
        if self._pending_versions is not None:
            raise RefusalKind.UPGRADE_PENDING.error(versions=str(self._pending_versions))
        self._pending_versions = command.versions
        if command.code != self.approved_code:  # a statement covers one release, even if the same code overrides both
            self._running_since = self._position.seq
        self.records.put(SystemRecord.APPROVED_CODE, command.code.encode() or None)

    @property
    def is_upgrade_pending(self) -> bool:
        return self._pending_versions is not None

    def use_pending_versions(self) -> None:
        """Apply the upgrade from the batch that just ended, if there was one.  Raises UnknownVersion."""
        if self._pending_versions is not None:
            self.use_versions(self._pending_versions)
        else:
            self._choose_release()

    def use_versions(self, versions: Versions) -> None:
        """Execute under `versions` from now on.  Raises UnknownVersion, after which nothing may be executed.

        If the cluster binds its release, the version of the installed service does not matter.

        Retired versions raise nothing, but `may_execute` is false until a later state is adopted.  A replica with a new
        disk begins with the versions of the founding, and a faulty peer may hand it any state that was ever certified.
        """
        self.versions = versions
        self._pending_versions = None
        if versions.bft > self.known_versions.bft:
            raise UnknownVersion(versions, self.known_versions)
        self._keys.rules = nearest_rules(versions.bft)
        if versions.service > self.known_versions.service and not self.is_bound:
            raise UnknownVersion(versions, self.known_versions)
        self._choose_release()

    def knows(self, command: bytes) -> bool:
        """Return whether an upgrade specifies exactly this code, and versions that it knows.

        A malformed command also returns True, because executing it changes nothing.
        """
        try:
            versions, code = UpgradeCommand.decode(command)
        except ValueError:
            return True
        return self.known_versions.includes(versions) and code == self.own.code and not self.own.objections

    # --- the release

    @property
    def approved_code(self) -> str:
        """The digest of the release in force, or "" if none was specified at founding or in an upgrade."""
        return (self.records.get(SystemRecord.APPROVED_CODE) or b"").decode()

    @property
    def approved_codes(self) -> tuple[str, ...]:
        """The digests of the release in force and of its approved successors."""
        return (self.approved_code, *[successor.release.code for successor in self.releases.successors])

    @property
    def is_bound(self) -> bool:
        """Whether this replica executes with the release in force, rather than with the installed one."""
        return self._store is not None and bool(self.approved_code) and not self.versions.is_retired

    def use_service(self, service: StateMachine) -> None:
        """Execute with another release's service.  Call this between batches.  Raises ValueError."""
        self._calls.use(service)
        self._use_settings(self.settings)
        self.on_service_change()

    def use_releases(self, own: OwnRelease, store: ReleaseStore, *, is_deferred: bool = False) -> None:
        """Take the code of each batch from `store`.

        If `is_deferred`, only `load_release` imports one, because the saved state may need another release.
        """
        self.own = own
        self._store = store
        self._may_import = not is_deferred
        self._choose_release()

    def load_release(self) -> None:
        """Import the release that the current state needs.  Call this when a replica starts, before it serves.

        A later import takes a new process even if it is the first, so that every replica imports under the same
        conditions.  For example, a context variable that is set during a round would not reach the next one.
        """
        self._may_import = True
        self._choose_release()
        self._may_import = False

    def _choose_release(self) -> None:
        """Load the release for the next batch.  Call this after each batch, and after adopting a state."""
        if self._store is None:
            self.may_execute = not self.versions.is_retired
            return
        since = self.releases.in_force_since
        wanted = self.own.code_after(self._position.seq, self.approved_code if self.is_bound else "", since)
        if wanted != self.running:
            self.running = wanted
            self._running_since = self._position.seq
        self.is_switching = False
        self.obstacle = ""
        if self._loaded != wanted:
            self._load(self._store)
        if self._loaded == wanted:
            self.obstacle = self._objection_to_running()
        self.may_execute = self._loaded == wanted and not (self.obstacle or self.versions.is_retired)
        judged = (self.versions, self.approved_codes, since, self.running, self.obstacle, self.may_execute)
        if judged != self._judged:
            self._judged = judged
            self.on_release_change()

    def _load(self, store: ReleaseStore) -> None:
        """Load `running`, unless this process has imported another release, whose effects nothing can undo."""
        try:
            store.require(self.running)
            if store.imported == self.running or (store.imported is None and self._may_import):
                self.use_service(store.load(self.running))
                self._loaded = self.running
            else:
                self.is_switching = True
        except ValueError as error:
            self.obstacle = str(error)

    def _objection_to_running(self) -> str:
        if self.is_bound and self.running == self.own.code and self.own.objections:
            return self.own.objections[0]
        if self._calls.service.version < self.versions.service:
            return f"it does not know version {self.versions.service} of the service"
        if self._is_missing_override():
            return f"the other replicas override it; stop this one, and run `bft replica override DIR {self.own.code}`"
        return ""

    def _is_missing_override(self) -> bool:
        """Return whether f + 1 replicas override with the installed release, and the operator has not decided here.

        A replica with a new disk knows of no override, and would diverge.  Only the installed release counts, because
        up to version 4 a faulty replica can repeat the statements after a switch, and must not stop the others.
        """
        overrides = self.releases.overrides
        if not overrides or self.running == self.own.code or self._own_override:
            return False
        declaring = [key for key in self.replica_keys if overrides.get(key) == self.own.code]
        return bool(declaring) and len(declaring) >= Quorums.of(len(self.replica_keys)).weak

    @property
    def _own_override(self) -> str:
        return self.own.override_of(self.approved_code, self._position.seq, self.releases.in_force_since)

    @property
    def is_overridden(self) -> bool:
        """Whether the operator has replaced the release in force."""
        return self.is_bound and self._own_override == self.running != self.approved_code

    def encoded_declarations(self, version: int) -> bytes:
        """Return the declarations of the running release for a version of the service, as JSON."""
        return _encoded_declarations(type(self._calls.service), version)

    def statement_due(self, key: bytes) -> bytes | None:
        """Return the subject of the READY that the replica with this key should send about a release, or None."""
        if not (self.may_execute and self.is_bound):
            return None
        # The release in force is declared too, to take back an override that was cancelled or ordered after its end.
        is_lasting = self.is_overridden or self.running == self.approved_code
        place = self.releases.next_place(key, self.approved_code, self.rules)
        self._first_place = self._first_place or place
        # An earlier process may have signed another decision for this place, which a faulty peer could still submit.
        must_use_place = bool(self._own_override) and place is not None and place == self._first_place
        if is_lasting and (must_use_place or self.releases.overrides.get(key, self.approved_code) != self.running):
            return Override(self.running, self._running_since, place).encode()
        # The release in force is its own successor if only the version of execution changes.
        for code in (self.approved_code, self.own.code):
            successor = self.releases.successor(code)
            if successor is not None and key not in successor.ready and not self.obstacle_to(successor):
                return successor.release.encode()
        return None

    def obstacle_to(self, successor: Successor) -> str:
        """Return why this replica is not ready for a successor that is installed or already in force, or ""."""
        code, versions, _ = successor.release
        store = self._store
        if store is None:
            return "the service is built in"
        if code == self.approved_code:
            code = self.running
            known = self.known_versions._replace(service=self._calls.service.version)
            declarations: Callable[[int], bytes] = self.encoded_declarations
        elif self.own.objections:
            return self.own.objections[0]
        else:
            known = self.known_versions
            declarations = store.installed_declarations
        if not known.includes(versions):
            return f"the release was approved for version {versions}, but this replica only knows {known}"
        if sha256(declarations(versions.service)).digest() != successor.declarations_digest:
            return "the operations, tables or defaults that the release declares here differ from its proposal"
        if not (store.is_kept(self.running) and store.is_kept(code)):
            return "the replica could not save the releases in its data directory; see its log"
        return ""


@cache  # any client may request this, and is only charged for the bytes
def _encoded_declarations(service: type[StateMachine], version: int) -> bytes:
    return encode_declarations(declarations_of(service, version))
