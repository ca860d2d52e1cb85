"""The members' decisions that execution must obey: the policy, the settings, the versions and the releases.

All of this is part of the replicated state.  `RunningRelease` has what only one process knows about its code.
"""

from collections.abc import Mapping
from typing import Final

from bft.execution.position import Position
from bft.execution.service_calls import ServiceCalls
from bft.governance.policy import Policy
from bft.governance.releases import Releases
from bft.governance.settings import encode_settings
from bft.governance.versions import UpgradeCommand, Versions
from bft.protocol.contract.grants import USE_SERVICE
from bft.protocol.rules.bounds import Bounds
from bft.protocol.rules.refusals import RefusalKind
from bft.protocol.rules.versions import NEWEST, Rules, nearest_rules
from bft.state.store import Store, SystemRecords
from bft.state.system_records import SystemRecord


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
        self.versions = Versions(NEWEST, calls.service.version)
        self._pending_versions: Versions | None = None  # in force after this batch
        self.use_versions(self.versions)
        self.releases: Final = Releases(self.records)

    @property
    def rules(self) -> Rules:
        """The version of bft's rules that is in force."""
        return self._keys.rules

    @property
    def requires_role(self) -> bool:
        """Whether a name needs a role for any call to the service, even for one that declares none."""
        return USE_SERVICE in self.policy.roles and self.policy.enabled and self.rules.closes_services

    @property
    def next_offset(self) -> int:
        return self._position.next_offset

    def load(self, policy: Policy, settings: Mapping[str, int], versions: Versions) -> None:
        """Load the decisions of an adopted state."""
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
        self.set_service_limits()

    def set_service_limits(self) -> None:
        """Give the service the limits that the settings specify."""
        hooks = self._calls.hooks
        hooks.set_limits({key: self.settings.get(key, first) for key, first in hooks.first_limits.items()})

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
        """Apply the upgrade from the batch that just ended, if there was one."""
        if self._pending_versions is not None:
            self.use_versions(self._pending_versions)

    def use_versions(self, versions: Versions) -> None:
        """Put `versions` in force.  `RunningRelease.choose` then finds out whether this process can execute them."""
        self.versions = versions
        self._pending_versions = None
        self._keys.rules = nearest_rules(versions.bft, is_own_service=not self._calls.has_hooks)

    # --- the release

    @property
    def approved_code(self) -> str:
        """The digest of the release in force, or "" if none was specified at founding or in an upgrade."""
        return (self.records.get(SystemRecord.APPROVED_CODE) or b"").decode()

    @property
    def approved_codes(self) -> tuple[str, ...]:
        """The digests of the release in force and of its approved successors."""
        return (self.approved_code, *[successor.release.code for successor in self.releases.successors])
