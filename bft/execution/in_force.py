"""The members' decisions that execution must obey: the policy, the settings, the versions and the releases."""

from collections.abc import Callable, Mapping
from functools import cache
from hashlib import sha256
from typing import Final

from bft.contract.state_machine import StateMachine
from bft.execution.own_release import OwnRelease, encode_declarations
from bft.execution.position import Position
from bft.execution.service_calls import ServiceCalls
from bft.governance.policy import Policy
from bft.governance.releases import Override, Releases, Successor
from bft.governance.settings import encode_settings
from bft.governance.versions import UnknownVersion, UpgradeCommand, Versions
from bft.rules.refusals import RefusalKind
from bft.rules.versions import NEWEST, RULES, Rules
from bft.state.store import Store, SystemRecords
from bft.state.system_records import SystemRecord
from bft.values.declarations import declarations_of


class InForce:
    """The `GovernedState` that admin commands modify.  A new state uses the newest versions that this code knows."""

    def __init__(self, store: Store, position: Position, calls: ServiceCalls) -> None:
        self._keys: Final = store.application
        self._position: Final = position
        self._calls: Final = calls
        self.records: Final = SystemRecords(store.system)
        self.policy = Policy()
        self.limit_bounds: Final = calls.hooks.limit_bounds
        self.settings: Mapping[str, int] = {}  # values set by admin commands; replaced, never modified in place
        self._pending_settings: Mapping[str, int] | None = None  # in force after this batch
        self.known_versions = Versions(NEWEST, calls.service.version)  # by this code
        self.own = OwnRelease()
        self.releases: Final = Releases(self.records)
        self.may_execute = True  # whether this replica's release may execute; only changes between batches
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
        self.records.put(SystemRecord.APPROVED_CODE, command.code.encode() or None)

    @property
    def is_upgrade_pending(self) -> bool:
        return self._pending_versions is not None

    def use_pending_versions(self) -> None:
        """Apply the upgrade from the batch that just ended, if there was one.  Raises UnknownVersion."""
        if self._pending_versions is not None:
            self.use_versions(self._pending_versions)
        elif self.own.code:
            self._judge_release()

    def use_versions(self, versions: Versions) -> None:
        """Execute under `versions` from now on.  Raises UnknownVersion, after which nothing may be executed.

        If the cluster binds its release, a replica with an older service keeps running but executes nothing.
        """
        self.versions = versions
        self._pending_versions = None
        if versions.bft > self.known_versions.bft:
            raise UnknownVersion(versions, self.known_versions)
        self._keys.rules = RULES[versions.bft]
        if versions.service > self.known_versions.service and not self.is_bound:
            raise UnknownVersion(versions, self.known_versions)
        self._judge_release()

    def knows(self, command: bytes) -> bool:
        """Return whether an upgrade specifies exactly this code, and versions that it knows.

        A malformed command also returns True, because executing it changes nothing.
        """
        try:
            versions, code = UpgradeCommand.decode(command)
        except ValueError:
            return True
        if not self.known_versions.includes(versions):
            return False
        if RULES[min(versions.bft, NEWEST)].binds_release:
            return code == self.own.code and not self.own.objections
        return code == self.own.source_code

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
        """Whether this replica's release must be approved before it may execute."""
        return self.rules.binds_release and self.own != OwnRelease() and bool(self.approved_code)

    def use_service(self, service: StateMachine) -> None:
        """Execute with another release's service.  Call this between batches.  Raises ValueError."""
        self._calls.use(service)
        self._use_settings(self.settings)
        self.on_service_change()

    def use_release(self, own: OwnRelease) -> None:
        """Set the release that this replica runs, and check whether it may execute."""
        self.own = own
        self._judge_release()

    def _judge_release(self) -> None:
        own = self.own
        if not self.is_bound:
            self.may_execute = True
        elif not self.known_versions.includes(self.versions) or own.objections:
            self.may_execute = False
        else:
            is_approved = own.code in self.approved_codes or self._position.seq < own.approved_at
            self.may_execute = is_approved or own.overridden_since is not None
        judged = (self.versions, self.approved_codes, self.may_execute)
        if judged != self._judged:
            self._judged = judged
            self.on_release_change()

    def encoded_declarations(self, version: int) -> bytes:
        """Return the declarations of this replica's release for a version of the service, as JSON."""
        return _encoded_declarations(type(self._calls.service), version)

    def statement_due(self, key: bytes) -> bytes | None:
        """Return the subject of the READY that the replica with this key should send about its release, or None."""
        own = self.own
        if not (own.code and self.may_execute and self.is_bound):
            return None
        if own.overridden_since is not None and self.releases.overrides.get(key) != own.code:
            return Override(own.code, own.overridden_since).encode()
        successor = self.releases.successor(own.code)
        if successor is None or key in successor.ready or self.obstacle_to(successor):
            return None
        return successor.release.encode()

    def obstacle_to(self, successor: Successor) -> str:
        """Return why this replica's release cannot take effect as the approved `successor`, or "" if it can."""
        versions = successor.release.versions
        if not self.known_versions.includes(versions):
            return f"the release was approved for version {versions}, but this replica only knows {self.known_versions}"
        if sha256(self.encoded_declarations(versions.service)).digest() != successor.declarations_digest:
            return "the operations, tables or defaults that the release declares here differ from its proposal"
        return ""


@cache  # any client may request this, and is only charged for the bytes
def _encoded_declarations(service: type[StateMachine], version: int) -> bytes:
    return encode_declarations(declarations_of(service, version))
