"""Tells whether a client has any right at all.  The answer only guides a replica's own admission, never execution."""

from collections.abc import Sequence
from typing import Final

from bft.execution.in_force import InForce
from bft.protocol.contract.grants import ROOT
from bft.protocol.contract.results import are_ok

_SERVED_MAX: Final = 16_384  # names


class Rights:
    """A client has a right if the policy grants it something, or if the service is open to it without a role.

    Only a service's code knows the latter, so this replica remembers the names for which a call has succeeded under the
    policy in force.  The key-value store is open to nobody, although anyone may ask for its status.
    """

    def __init__(self, in_force: InForce, *, is_key_value: bool) -> None:
        self._in_force: Final = in_force
        self._is_key_value: Final = is_key_value
        self._served: dict[str, int] = {}  # by name: the policy's revision at that call

    def has_any(self, name: str) -> bool:
        policy = self._in_force.policy
        if not policy.enabled or policy.may_read_journal(name):
            return True
        roles = policy.roles_of(name)
        if self._is_key_value:  # a role without permissions means nothing here
            return ROOT in roles or any(policy.roles[role] for role in roles)
        return bool(roles) or self._served.get(name) == policy.revision

    def on_called(self, name: str, results: Sequence[bytes]) -> None:
        """Note the results of a client's calls to the service."""
        if self._is_key_value or self.has_any(name) or not any(are_ok(results)):
            return
        if len(self._served) >= _SERVED_MAX:
            del self._served[next(iter(self._served))]
        self._served[name] = self._in_force.policy.revision
