"""What the members have decided, and execution obeys: the policy, the settings, the versions and the approved code."""

from collections.abc import Mapping
from typing import Final

from bft.execution.position import Position
from bft.execution.service_calls import ServiceCalls
from bft.governance.policy import Policy
from bft.governance.settings import encode_settings
from bft.governance.versions import UnknownVersion, UpgradeCommand, Versions
from bft.rules.refusals import RefusalKind
from bft.rules.versions import NEWEST, RULES, Rules
from bft.state.store import Store
from bft.state.system_records import SystemRecord, SystemRecords


class InForce:
    """The `GovernedState` of the admin commands.  A new state has the newest versions that this code knows."""

    def __init__(self, store: Store, position: Position, calls: ServiceCalls) -> None:
        self._keys: Final = store.application
        self._position: Final = position
        self._hooks: Final = calls.hooks
        self.records: Final = SystemRecords(store.system)
        self.policy = Policy()
        self.limit_bounds: Final = calls.hooks.limit_bounds
        self.settings: Mapping[str, int] = {}  # that admin commands have set; replaced, never changed
        self._pending_settings: Mapping[str, int] | None = None  # in force after this batch
        self.known_versions = Versions(NEWEST, calls.service.version)  # by this code
        self.code = ""  # the digest of the service's code, unless the service is built in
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
        """Continue with the decisions of an adopted state.  Raises UnknownVersion."""
        self._enforce(policy)
        self._use_settings(settings)
        self.use_versions(versions)

    # --- the policy

    def set_policy(self, policy: Policy) -> None:
        """Enforce the policy from the next operation on, until an adopted state brings another."""
        self.records.put(SystemRecord.POLICY, policy.record)
        self._enforce(policy)

    def _enforce(self, policy: Policy) -> None:
        self.policy = policy
        base = self._hooks.quota_prefix
        self._keys.set_quotas({base + prefix: limits for prefix, limits in policy.quotas.items()})

    # --- the settings

    def change_settings(self, change: Mapping[str, int]) -> None:
        """Use these values after this batch, so that a whole batch is executed within the same limits."""
        self._pending_settings = {**(self._pending_settings or self.settings), **change}
        self.records.put(SystemRecord.SETTINGS, encode_settings(self._pending_settings))

    def use_pending_settings(self) -> bool:
        """Put the settings of the batch that has just ended in force; return False if it changed none."""
        if self._pending_settings is None:
            return False
        self._use_settings(self._pending_settings)
        return True

    def _use_settings(self, settings: Mapping[str, int]) -> None:
        self.settings = settings
        self._pending_settings = None
        self._hooks.set_limits({key: settings.get(key, first) for key, first in self._hooks.first_limits.items()})

    # --- the versions

    def upgrade(self, command: UpgradeCommand) -> None:
        """Execute by the next versions after this batch, so that older code can still finish the batch.

        Raises ApplicationError for a second upgrade in the batch, which would undo the first.
        """
        if self._pending_versions is not None:
            raise RefusalKind.UPGRADE_PENDING.error(versions=str(self._pending_versions))
        self._pending_versions = command.versions
        self.records.put(SystemRecord.APPROVED_CODE, command.code.encode() or None)

    def use_pending_versions(self) -> None:
        """Put the upgrade of the batch that has just ended in force, if there was one.  Raises UnknownVersion."""
        if self._pending_versions is not None:
            self.use_versions(self._pending_versions)

    def use_versions(self, versions: Versions) -> None:
        """Execute by `versions` from now on.  Raises UnknownVersion, after which nothing may be executed."""
        self.versions = versions
        self._pending_versions = None
        if not self.known_versions.includes(versions):
            raise UnknownVersion(versions, self.known_versions)
        self._keys.rules = RULES[versions.bft]

    @property
    def approved_code(self) -> str:
        """The digest of the service's code in the latest upgrade; "" if there was none."""
        return (self.records.get(SystemRecord.APPROVED_CODE) or b"").decode()

    def knows(self, command: bytes) -> bool:
        """Whether the upgrade names this very code, and versions that it knows; a malformed command changes nothing."""
        try:
            versions, code = UpgradeCommand.decode(command)
        except ValueError:
            return True
        return self.known_versions.includes(versions) and code == self.code
