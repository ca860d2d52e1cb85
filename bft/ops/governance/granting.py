"""Grants rights to one name and revokes them, without a policy file.  Every function may raise BftError."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from bft.client.admin import VALID_NS
from bft.common.config.policy import read_keys
from bft.errors import ApplicationError, ConfigurationError, InvalidArgument
from bft.governance.policy import Policy, Rule, require_rule
from bft.ops.governance.approvals import Administrator
from bft.ops.governance.policy_file import propose_policy, whole_policy
from bft.protocol.contract.grants import ACCESSES, ROOT

_PERMISSIONS: Final = ("permit", "read-table")  # the rules that give a role a right


@dataclass(frozen=True, slots=True, kw_only=True)
class Rights:
    """What to grant or revoke.  Keys are written as in a policy file: `price`, or `order/*` for a prefix."""

    roles: Sequence[str] = ()
    read: Sequence[str] = ()
    write: Sequence[str] = ()
    readwrite: Sequence[str] = ()
    tables: Sequence[str] = ()  #: to read
    journal: bool = False  #: whether to read it


async def grant(
    own: Administrator,
    name: str,
    rights: Rights,
    *,
    anyway: bool = False,
    dry_run: bool = False,
    valid_ns: int = VALID_NS,
) -> None:
    """Propose to give `name` the rights.  With `anyway`, a role need not be one that the service declares."""
    now = await whole_policy(own.admin)
    await propose_policy(own, now, granted(now, name, rights), anyway=anyway, dry_run=dry_run, valid_ns=valid_ns)


async def revoke(
    own: Administrator, name: str, rights: Rights, *, dry_run: bool = False, valid_ns: int = VALID_NS
) -> None:
    """Propose to take back rights that were granted to `name`."""
    now = await whole_policy(own.admin)
    await propose_policy(own, now, revoked(now, name, rights), dry_run=dry_run, valid_ns=valid_ns)


def granted(now: Policy, name: str, rights: Rights) -> Policy:
    """Return the policy with the rights added.  Keys and tables go into a role that belongs to the name alone."""
    kept = now.rules
    rules = _rules_of(name, rights)
    rules += [("role", role) for role in rights.roles if role != ROOT]
    if any(rule[0] in _PERMISSIONS for rule in rules):
        role = _own_role(name)
        others = [holder for holder, roles in now.holders.items() if role in roles and holder != name]
        if others:
            raise ConfigurationError(f"{others[0]} has the role {role} too; edit that role with `bft policy apply`")
        if role not in now.roles_of(name):  # its permissions were withdrawn with it, and must not come back
            kept = tuple([rule for rule in kept if not (rule[0] in _PERMISSIONS and rule[1] == role)])
        rules += [("role", role), ("grant", name, role)]
    return Policy([*kept, *rules])


def revoked(now: Policy, name: str, rights: Rights) -> Policy:
    """Return the policy without the rights.  Raises ConfigurationError unless each was granted in exactly this way."""
    unwanted = set(_rules_of(name, rights))
    if not unwanted.issubset(now.rules):
        roles = ", ".join(sorted(now.roles_of(name))) or "none"
        raise ConfigurationError(
            f"nothing was changed: not all of this was granted to {name} itself in these words (its roles: {roles}); "
            "see `bft policy show`"
        )
    after = Policy([rule for rule in now.rules if rule not in unwanted])
    role = _own_role(name)
    if after.roles.get(role) or role in after.tables:
        return after
    # Even an empty role would let the name call a service of your own.
    return Policy([rule for rule in after.rules if rule != ("role", role) and (rule[0], rule[-1]) != ("grant", role)])


def _own_role(name: str) -> str:
    return f"for-{name}"


def _rules_of(name: str, rights: Rights) -> list[Rule]:
    own_role = _own_role(name)
    rules: list[Rule] = [("grant", name, role) for role in rights.roles]
    if rights.journal:
        rules.append(("read-journal", name))
    for access in ACCESSES:
        rules += [("permit", own_role, access, *read_keys(keys, f"--{access}")) for keys in getattr(rights, access)]
    rules += [("read-table", own_role, table) for table in rights.tables]
    if not rules:
        raise InvalidArgument("specify a role, or one of --read, --write, --readwrite, --table and --journal")
    try:
        require_rule(("read-journal", name))
        if any(rule[1] == own_role for rule in rules):
            require_rule(("role", own_role))
        return [require_rule(rule) for rule in rules]
    except ApplicationError as error:
        raise InvalidArgument(error.message) from error
