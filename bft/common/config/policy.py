"""The TOML form of a policy, used by `bft policy` files and by the [policy] table of cluster.toml.

    revision = 3                       # only in a policy file: the revision that the file is based on (default 0)
    access_control = true              # false: every client may do everything
    store_limit = "4 GiB"
    read_journal = ["west/audit"]      # clients that may read the entire journal
    suspended = ["refund"]             # operations, queries and timers of the service that are not executed

    [roles.orders]
    readwrite = ["order/*"]            # all keys that begin with order/
    read = ["price", {from = "a", to = "m"}]
    read_tables = ["orders"]           # tables of a typed service, or "*" for all

    [grants]
    "north/*" = ["orders"]             # all clients of north
    "south/audit" = ["root"]

    [quotas."order/"]
    size = "100 MiB"
    keys = 50000

In a key, %XX stands for the byte with that hexadecimal value.  For example, %2A is an asterisk and %25 a percent sign.
"""

from collections.abc import Iterator, Mapping
from pathlib import Path
from string import punctuation
from typing import Any, Final
from urllib.parse import quote_from_bytes, unquote_to_bytes

from bft.common.config.table import Table, read_toml
from bft.common.quantities import size_text
from bft.errors import ApplicationError, ConfigurationError
from bft.governance.policy import Policy, Rule, require_rule
from bft.kv import prefix_end
from bft.protocol.contract.grants import ACCESSES, USE_SERVICE, Range
from bft.protocol.contract.users import ACT_FOR_USERS

_PLAIN: Final = "".join([character for character in punctuation if character not in '%*"\\'])


def load_policy(path: Path) -> Policy:
    """Load a policy and its revision from a file.  Raises ConfigurationError or EnvironmentFailure."""
    values = dict(read_toml(path))
    revision = values.pop("revision", 0)
    if type(revision) is not int or not 0 <= revision < 1 << 63:
        raise ConfigurationError(f'{path}: "revision" must be the number that `bft policy show` printed')
    return Policy(read_policy(values, str(path)).rules, revision)


def closing_service(policy: Policy) -> Policy:
    """Return the policy as a new cluster enforces it on a service of your own: closed to names without a role."""
    if not policy.enabled:
        return policy
    return Policy([*policy.rules, ("role", USE_SERVICE)], policy.revision)


def read_policy(values: Mapping[str, Any], origin: str) -> Policy:
    """Read a policy from the values of a TOML table.

    `origin` identifies the table in error messages.  Raises ConfigurationError if the policy is invalid.
    """
    table = Table(
        values, origin, ("access_control", "store_limit", "read_journal", "suspended", "roles", "grants", "quotas")
    )
    rules: list[Rule] = [("access-control",)] if table.flag("access_control") else []
    if "store_limit" in table:
        rules.append(("store-limit", table.size("store_limit")))
    if "read_journal" in table:
        rules += [_rule(f'{origin}, "read_journal"', "read-journal", name) for name in table.texts("read_journal")]
    if "suspended" in table:
        rules += [_rule(f'{origin}, "suspended"', "suspend", name) for name in table.texts("suspended")]
    for role, permissions in _subtables(table, "roles", origin):
        rules += _role_rules(role, permissions, f"{origin}, [roles.{role}]")
    holders = table.table("grants")
    grants = Table(holders, f"{origin}, [grants]", holders)
    for name in holders:
        rules += [_rule(f'{origin}, [grants], "{name}"', "grant", name, role) for role in grants.texts(name)]
        rules += [("role", role) for role in grants.texts(name) if role in (USE_SERVICE, ACT_FOR_USERS)]  # built in
    for prefix, limits in _subtables(table, "quotas", origin):
        where = f'{origin}, [quotas."{prefix}"]'
        quota = Table(limits, where, ("size", "keys"))
        if "*" in prefix:
            raise ConfigurationError(f'{origin}: invalid quota "{prefix}": write the key prefix without the "*"')
        size = quota.size("size") if "size" in quota else None
        count = quota.integer("keys") if "keys" in quota else None
        rules.append(_rule(where, "quota", unquote_to_bytes(prefix), size, count))
    try:
        return Policy(rules)
    except ApplicationError as error:
        raise ConfigurationError(f"{origin}: {error.message}") from error


def _role_rules(role: str, permissions: Mapping[str, Any], where: str) -> list[Rule]:
    table = Table(permissions, where, (*ACCESSES, "read_tables"))
    rules = [_rule(where, "role", role)]
    for access in ACCESSES:
        listed = permissions.get(access, [])
        if not isinstance(listed, list):
            raise ConfigurationError(f'{where}: "{access}" must be a list, such as ["order/*"]')
        rules += [_rule(where, "permit", role, access, *read_keys(keys, where)) for keys in listed]
    if "read_tables" in table:
        rules += [_rule(where, "read-table", role, name) for name in table.texts("read_tables")]
    return rules


def policy_document(policy: Policy) -> dict[str, Any]:
    """Return a policy as a TOML table, in the form that `read_policy` accepts."""
    document: dict[str, Any] = {"access_control": policy.enabled}
    for kind, *rest in policy.rules:
        if kind == "store-limit":
            document["store_limit"] = size_text(*rest)
    if policy.journal_readers:
        document["read_journal"] = sorted(policy.journal_readers)
    if policy.suspended:
        document["suspended"] = sorted(policy.suspended)
    roles: dict[str, dict[str, list[Any]]] = {role: {} for role in sorted(policy.roles)}
    for role, permissions in policy.roles.items():
        for keys, access in permissions:
            roles[role].setdefault(access, []).append(keys_document(*keys))
    for role, names in policy.tables.items():
        roles[role]["read_tables"] = sorted(names)
    quotas: dict[str, dict[str, str | int]] = {}
    for prefix, (size, count) in sorted(policy.quotas.items()):
        limits: dict[str, str | int] = {}
        if size is not None:
            limits["size"] = size_text(size)
        if count is not None:
            limits["keys"] = count
        quotas[key_text(prefix)] = limits
    tables = {"roles": roles, "grants": dict(sorted(policy.holders.items())), "quotas": quotas}
    return document | {name: table for name, table in tables.items() if table}


def key_text(key: bytes) -> str:
    """Format a complete key as printable ASCII, escaping it so that no two keys look alike."""
    return quote_from_bytes(key, safe=_PLAIN)


def keys_document(start: bytes, end: bytes | None) -> str | dict[str, str]:
    """Return a range of keys in the form used in a policy file."""
    if end == start + b"\0":
        return key_text(start)
    if end == prefix_end(start):
        return key_text(start) + "*"
    if end is None:
        return {"from": key_text(start)}
    return {"from": key_text(start), "to": key_text(end)}


def keys_text(start: bytes, end: bytes | None) -> str:
    """Describe a range of keys for display, making sure that an unbounded range cannot be mistaken for a prefix."""
    keys = keys_document(start, end)
    if isinstance(keys, str):
        return f'"{keys}"'
    if "to" in keys:
        return f'all keys from "{keys["from"]}" to "{keys["to"]}"'
    return f'all keys from "{keys["from"]}" TO THE LAST KEY'


def _rule(where: str, *words: object) -> Rule:
    try:
        return require_rule(words)
    except ApplicationError as error:
        raise ConfigurationError(f"{where}: {error.message}") from error


def _subtables(table: Table, key: str, origin: str) -> Iterator[tuple[str, Mapping[str, Any]]]:
    values = table.table(key)
    for name, value in values.items():
        if not isinstance(value, dict):
            raise ConfigurationError(f'{origin}: "{name}" must be a table with the header [{key}."{name}"]')
        yield name, value


def read_keys(keys: object, origin: str) -> Range:
    """Return the range of keys that a policy file spells in this way.  Raises ConfigurationError."""
    match keys:
        case str() if "*" not in keys:
            return unquote_to_bytes(keys), unquote_to_bytes(keys) + b"\0"
        case str() if "*" not in keys[:-1]:
            return unquote_to_bytes(keys[:-1]), prefix_end(unquote_to_bytes(keys[:-1]))
        case {"from": str(start), **rest} if not rest:
            return unquote_to_bytes(start), None
        case {"from": str(start), "to": str(end), **rest} if not rest:
            return unquote_to_bytes(start), unquote_to_bytes(end)
    raise ConfigurationError(
        f'{origin}: invalid key range {keys!r}: expected "key", "prefix*" or {{from = "a", to = "m"}}'
    )
