"""The policy of `bft dev`: the author's file as a new cluster would read it, or else one that permits everything."""

from functools import cache
from pathlib import Path
from typing import Final

from bft.common.config.policy import closing_service, load_policy
from bft.common.escaping import plain
from bft.errors import BftError
from bft.governance.policy import Policy
from bft.ops.progress import Report
from bft.protocol.contract.grants import ALL_TABLES, ROOT, USE_SERVICE

_USUAL_FILE: Final = Path("policy.toml")
_READER: Final = "bft-dev-reader"


class _OpenPolicy(Policy):
    """Gives every name all roles and tables.  Rules cannot say that, because each grant names a member."""

    def roles_of(self, name: str) -> frozenset[str]:
        return frozenset((ROOT, _READER))


OPEN: Final = _OpenPolicy(
    [("access-control",), ("role", USE_SERVICE), ("role", _READER), ("read-table", _READER, ALL_TABLES)]
)


@cache
def policy_of(record: bytes) -> Policy:
    """Decode the policy under which an earlier call was made."""
    return OPEN if record == OPEN.record else Policy.decode(record)


@cache
def with_role(policy: Policy, name: str, role: str) -> Policy:
    """Return a policy like this one, under which `name` has `role`."""
    grants = policy.of(name)
    if grants is None or grants.holds(role):
        return policy
    definition = [] if role == ROOT else [("role", role)]
    return Policy([*policy.rules, *definition, ("grant", name, role)])


class PolicyFile:
    """Follows the `chosen` file, or policy.toml from the moment it exists.  The constructor raises BftError."""

    def __init__(self, chosen: Path | None) -> None:
        self._path: Final = chosen or _USUAL_FILE
        self._is_used = chosen is not None
        self._error = ""
        self.policy = self._read()

    @property
    def summary(self) -> str:
        if self.policy is OPEN:
            return f"policy: every name has every role, until you create {self._path}"
        return f"policy: {self._path}"

    def reload(self, report: Report) -> bool:
        """Return whether the file has a new policy.  If it is invalid or gone, say so once and keep the policy."""
        earlier_error = self._error
        try:
            policy = self._read()
        except BftError as error:
            self._error = str(error)
            if self._error != earlier_error:
                report(plain(f"not loaded, so the previous policy stays: {error}"))
            return False
        is_new = policy != self.policy or bool(earlier_error)
        self._error = ""
        self.policy = policy
        return is_new

    def _read(self) -> Policy:
        self._is_used = self._is_used or self._path.exists()  # a missing file must not open everything again
        return closing_service(load_policy(self._path)) if self._is_used else OPEN
