"""A policy as TOML: the file of `bft policy`, and the table [policy] of cluster.toml.

    revision = 3                       # only in a file: the revision of which the file is an edit; by default 0
    access_control = true              # false: every client may do everything
    store_limit = "4 GiB"
    read_journal = ["west/audit"]      # may read all that ever happened
    suspended = ["refund"]             # operations, queries and timers of the service that are not executed

    [roles.orders]
    readwrite = ["order/*"]            # all keys that begin with order/
    read = ["price", {from = "a", to = "m"}]

    [grants]
    "north/*" = ["orders"]             # all clients of north
    "south/audit" = ["root"]

    [quotas."order/"]
    size = "100 MiB"
    keys = 50000

In a key, %XX is the byte with that hexadecimal value: %2A is a star, and %25 a percent sign.
"""

from collections.abc import Iterator, Mapping
from pathlib import Path
from string import punctuation
from typing import Any, Final
from urllib.parse import quote_from_bytes, unquote_to_bytes

from bft.config.table import UNITS, Table, read_toml
from bft.errors import ConfigurationError
from bft.governance.policy import Policy, Rule, require_rule
from bft.kv import prefix_end
from bft.service import ApplicationError
from bft.service.grants import ACCESSES, Range

_PLAIN: Final = "".join([character for character in punctuation if character not in '%*"\\'])


def load_policy(path: Path) -> Policy:
    """Read a file, with the revision that it names.  Raises ConfigurationError or EnvironmentFailure."""
    values = dict(read_toml(path))
    revision = values.pop("revision", 0)
    if type(revision) is not int or not 0 <= revision < 1 << 63:
        raise ConfigurationError(f'{path}: "revision" must be the number that `bft policy show` printed')
    return Policy(read_policy(values, str(path)).rules, revision)


def read_policy(values: Mapping[str, Any], origin: str) -> Policy:
    """Raises ConfigurationError."""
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
        where = f"{origin}, [roles.{role}]"
        Table(permissions, where, ACCESSES)
        rules.append(_rule(where, "role", role))
        for access, listed in permissions.items():
            if not isinstance(listed, list):
                raise ConfigurationError(f'{where}: "{access}" must be a list, as in ["order/*"]')
            rules += [_rule(where, "permit", role, access, *_read_keys(keys, where)) for keys in listed]
    holders = table.table("grants")
    grants = Table(holders, f"{origin}, [grants]", holders)
    for name in holders:
        rules += [_rule(f'{origin}, [grants], "{name}"', "grant", name, role) for role in grants.texts(name)]
    for prefix, limits in _subtables(table, "quotas", origin):
        where = f'{origin}, [quotas."{prefix}"]'
        quota = Table(limits, where, ("size", "keys"))
        if "*" in prefix:
            raise ConfigurationError(f'{origin}: the quota "{prefix}" is of a prefix: leave the star out')
        size = quota.size("size") if "size" in quota else None
        count = quota.integer("keys") if "keys" in quota else None
        rules.append(_rule(where, "quota", unquote_to_bytes(prefix), size, count))
    try:
        return Policy(rules)
    except ApplicationError as error:
        raise ConfigurationError(f"{origin}: {error.message}") from error


def policy_document(policy: Policy) -> dict[str, Any]:
    """The values that `read_policy` reads."""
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
    quotas = {
        key_text(prefix): ({} if size is None else {"size": size_text(size)}) | ({} if keys is None else {"keys": keys})
        for prefix, (size, keys) in sorted(policy.quotas.items())
    }
    tables = {"roles": roles, "grants": dict(sorted(policy.holders.items())), "quotas": quotas}
    return document | {name: table for name, table in tables.items() if table}


def key_text(key: bytes) -> str:
    """A whole key in visible ASCII; no two keys look alike."""
    return quote_from_bytes(key, safe=_PLAIN)


def keys_document(start: bytes, end: bytes | None) -> str | dict[str, str]:
    """A range of keys as the file has it."""
    if end == start + b"\0":
        return key_text(start)
    if end == prefix_end(start):
        return key_text(start) + "*"
    return {"from": key_text(start)} | ({} if end is None else {"to": key_text(end)})


def keys_text(start: bytes, end: bytes | None) -> str:
    """A range of keys for people, who must not take a range without an end for a prefix."""
    keys = keys_document(start, end)
    if isinstance(keys, str):
        return f'"{keys}"'
    return f'all keys from "{keys["from"]}" ' + (f'to "{keys["to"]}"' if "to" in keys else "TO THE LAST KEY")


def size_text(size: int) -> str:
    """A number of bytes, exactly, in the largest unit that divides it."""
    return next(f"{size // factor} {unit}" for unit, factor in UNITS.items() if size % factor == 0)


def _rule(where: str, *words: object) -> Rule:
    try:
        return require_rule(words)
    except ApplicationError as error:
        raise ConfigurationError(f"{where}: {error.message}") from error


def _subtables(table: Table, key: str, origin: str) -> Iterator[tuple[str, Mapping[str, Any]]]:
    values = table.table(key)
    for name, value in values.items():
        if not isinstance(value, dict):
            raise ConfigurationError(f'{origin}: "{name}" must be a table, headed [{key}."{name}"]')
        yield name, value


def _read_keys(keys: object, origin: str) -> Range:
    match keys:
        case str() if "*" not in keys:
            return unquote_to_bytes(keys), unquote_to_bytes(keys) + b"\0"
        case str() if "*" not in keys[:-1]:
            return unquote_to_bytes(keys[:-1]), prefix_end(unquote_to_bytes(keys[:-1]))
        case {"from": str(start), **rest} if not rest:
            return unquote_to_bytes(start), None
        case {"from": str(start), "to": str(end), **rest} if not rest:
            return unquote_to_bytes(start), unquote_to_bytes(end)
    raise ConfigurationError(f'{origin}: {keys!r} names no keys: write "key", "prefix*" or {{from = "a", to = "m"}}')
