"""Describes in plain words how a policy change affects each client and each member.

A rule on its own says little: a grant confers whatever its role permits, and a range may cover other members' keys.
This module therefore compares the rights of each name before and after the change.

A key belongs to the member whose name is its prefix.  Any other key belongs to the members whose roles may write it.
"""

from collections.abc import Iterator, Sequence
from enum import IntEnum, auto
from typing import Final, NamedTuple

from bft.common.config.policy import key_text, keys_text
from bft.common.quantities import size_text
from bft.errors import ApplicationError
from bft.governance.policy import Policy, PolicyChange
from bft.kv import prefix_end
from bft.protocol.contract.grants import ACCESSES, ALL_TABLES, ROOT, USE_SERVICE, Range
from bft.state.quotas import Limits
from bft_crypto.names import OWNER, member_of, prefix_of

_RANGES_SHOWN: Final = 8  # per line; the members that own the keys are always listed in full
_JOURNAL: Final = "MAY READ THE WHOLE JOURNAL: every past change, including deleted values and every member's requests"


class _Danger(IntEnum):
    """The severity of an effect, which determines the order of the lines."""

    NO_ACCESS_CONTROL = auto()
    ROOT = auto()
    JOURNAL = auto()
    TABLES = auto()
    CALLS = auto()
    WRITES_OTHERS_KEYS = auto()
    READS_OTHERS_KEYS = auto()
    NO_QUOTA = auto()
    LOSS = auto()
    LIMIT = auto()
    GAIN = auto()


type _Effect = tuple[_Danger, str]


class _Rights(NamedTuple):
    """The roles of a name, the sets of keys that it may read and write, and the set of tables that it may read."""

    roles: frozenset[str] = frozenset()
    read: int = 0
    write: int = 0
    tables: int = 0

    def without(self, other: _Rights) -> _Rights:
        return _Rights(
            self.roles - other.roles, self.read & ~other.read, self.write & ~other.write, self.tables & ~other.tables
        )

    def by_access(self) -> list[tuple[str, int]]:
        both = self.read & self.write
        return [("read and write", both), ("write", self.write ^ both), ("read", self.read ^ both)]


def policy_effects(now: Policy, change: PolicyChange, members: Sequence[str]) -> list[str]:
    """Return lines that describe what `change` does to the policy in force, with the most dangerous effects first.

    Accepts any change that can be decoded.  Fetch `now` after the change, so that it is not the older of the two.
    """
    if change.revision > now.revision:
        return [f"UNKNOWN, because revision {change.revision} of the policy is not known here yet; try again"]
    try:
        after = now.changed(change)
    except ApplicationError as error:
        return [f"none, because {error.message}"]
    keys = _Keys(now, after, members)
    found = [*_about_access_control(now, after), *_about_names(now, after, keys), *_about_limits(now, after, keys)]
    found += _about_journal(now, after, members)
    return _in_order(found) or ["no client gains or loses a right"]


def waiting_rights(now: Policy, newcomer: str, members: Sequence[str]) -> list[str]:
    """Describe the rights that the policy already grants to a joining member, such as those left by an earlier one."""
    if not now.enabled:
        return [
            f"ACCESS CONTROL IS OFF: every client of {newcomer} may read and write all keys",
            f"every administrator of {newcomer} {_JOURNAL}",
        ]
    keys = _Keys(now, now, [*members, newcomer])
    names = [name for name in sorted(now.holders) if member_of(name) == newcomer]
    found = [effect for name in names for effect in _gains(name, keys.rights(now, name), keys)]
    readers = [name for name in sorted(now.journal_readers) if member_of(name) == newcomer]
    return _in_order([*found, *[(_Danger.JOURNAL, f"{name} {_JOURNAL}") for name in readers]])


def _in_order(effects: list[_Effect]) -> list[str]:
    return [line for _, line in sorted(effects, key=lambda effect: effect[0])]


class _Keys:
    """Represents sets of keys as integers.  Bit i stands for the keys between the i-th range bound and the next.

    A hostile proposal may give thousands of names thousands of ranges each, and integers can be compared quickly.
    In a set of tables, bit 0 stands for all tables that neither policy names.
    """

    def __init__(self, now: Policy, after: Policy, members: Sequence[str]) -> None:
        self.members: Final = members
        homes = {member: _below(prefix_of(member).encode()) for member in members if member != OWNER}
        ranges = [*homes.values()]
        for policy in (now, after):
            ranges += [keys for permissions in policy.roles.values() for keys, _ in permissions]
            ranges += map(_below, policy.quotas)
        self._bounds = sorted({b"", *[bound for keys in ranges for bound in keys if bound is not None]})
        self._places = {bound: place for place, bound in enumerate([*self._bounds, None])}
        named = {table for policy in (now, after) for tables in policy.tables.values() for table in tables}
        self._tables = [ALL_TABLES, *sorted(named - {ALL_TABLES})]
        self._table_places = {table: place for place, table in enumerate(self._tables)}
        self._of_roles = {policy.revision: self._roles_in(policy) for policy in (now, after)}
        self._owned = {member: self.within(homes[member]) if member in homes else 0 for member in members}
        elsewhere = ~sum(self._owned.values())
        for name, roles in now.holders.items():
            if member_of(name) in self._owned:
                for role in set(roles) - {ROOT}:
                    self._owned[member_of(name)] |= self._of_roles[now.revision][role].write & elsewhere

    def _roles_in(self, policy: Policy) -> dict[str, _Rights]:
        everything = self.within((b"", None))
        found = {ROOT: _Rights(read=everything, write=everything)}
        for role, permissions in policy.roles.items():
            sets = {"read": 0, "write": 0}
            for keys, granted in permissions:
                for access in ACCESSES[granted]:
                    sets[access] |= self.within(keys)
            tables = self._table_set(policy.tables.get(role, set()))
            found[role] = _Rights(read=sets["read"], write=sets["write"], tables=tables)
        return found

    def _table_set(self, names: set[str]) -> int:
        if ALL_TABLES in names:
            return (1 << len(self._tables)) - 1
        return sum(1 << self._table_places[name] for name in names)

    def tables_text(self, tables: int) -> str:
        if tables & 1:
            return "all tables, including future ones"
        shown = list[str]()
        while tables and len(shown) < _RANGES_SHOWN:
            shown.append(self._tables[(tables & -tables).bit_length() - 1])
            tables = tables & (tables - 1)
        if tables:
            shown.append(f"and {tables.bit_count()} more tables")
        return ", ".join(shown)

    def within(self, keys: Range) -> int:
        return (1 << self._places[keys[1]]) - (1 << self._places[keys[0]])

    def rights(self, policy: Policy, name: str) -> _Rights:
        """Return the rights granted to a name.  Without access control, no grant applies."""
        roles = policy.roles_of(name) if policy.enabled else frozenset()
        read = 0
        write = 0
        tables = 0
        for role in roles:
            held = self._of_roles[policy.revision][role]
            read = read | held.read
            write = write | held.write
            tables = tables | held.tables
        return _Rights(roles, read, write, tables)

    def owners(self, keys: int) -> list[str]:
        return [member for member, owned in self._owned.items() if owned & keys]

    def text(self, keys: int) -> str:
        starts = keys & ~(keys << 1)
        ends = ~keys & (keys << 1)
        bounds = self._bounds
        shown = list[str]()
        while starts and len(shown) < _RANGES_SHOWN:
            start = (starts & -starts).bit_length() - 1
            end = (ends & -ends).bit_length() - 1
            shown.append(keys_text(bounds[start], bounds[end] if end < len(bounds) else None))
            starts = starts & (starts - 1)
            ends = ends & (ends - 1)
        if starts:
            shown.append(f"and {starts.bit_count()} more ranges")
        return ", ".join(shown)


def _below(prefix: bytes) -> Range:
    return prefix, prefix_end(prefix)


def _about_access_control(now: Policy, after: Policy) -> Iterator[_Effect]:
    if now.enabled and not after.enabled:
        yield _Danger.NO_ACCESS_CONTROL, "ACCESS CONTROL IS SWITCHED OFF: every client may read and write all keys"
        yield _Danger.JOURNAL, f"every administrator {_JOURNAL}"
    elif not after.enabled:
        yield _Danger.NO_ACCESS_CONTROL, "access control stays off: every client may read and write all keys"
    elif not now.enabled:
        yield _Danger.LOSS, "access control is switched on: a client keeps only the rights listed here"
    if after.enabled and USE_SERVICE in after.roles.keys() - now.roles.keys():
        yield _Danger.LOSS, "a name without a role can no longer call the service, from version 6 of execution on"
    elif after.enabled and USE_SERVICE in now.roles.keys() - after.roles.keys():
        yield _Danger.NO_ACCESS_CONTROL, "EVERY CLIENT MAY CALL the operations that require no role"


def _about_names(now: Policy, after: Policy, keys: _Keys) -> Iterator[_Effect]:
    """Yield the effects on each name.  A client is listed only if it differs from the other clients of its member."""
    if not after.enabled:
        return
    for name in sorted({*now.holders, *after.holders}):
        before = keys.rights(now, name)
        then = keys.rights(after, name)
        gained = then.without(before)
        lost = before.without(then)
        kept = _Rights()
        everybody = prefix_of(member_of(name)) + "*"
        if name != everybody:
            all_before = keys.rights(now, everybody)
            all_then = keys.rights(after, everybody)
            all_lost = all_before.without(all_then)
            kept = all_lost.without(lost)
            gained = gained.without(all_then.without(all_before))
            lost = lost.without(all_lost)
        if lost.tables & 1:  # otherwise it would seem to lose the tables that are still granted by name
            kept = kept._replace(tables=then.tables)
        yield from _gains(name, gained, keys)
        begins_to_call = USE_SERVICE in now.roles and after.may_call(name) and not now.may_call(name)
        if begins_to_call and not then.roles & {ROOT, USE_SERVICE}:
            yield _Danger.CALLS, f"{_who(name, keys.members)} MAY CALL the operations that require no role"
        for verb, rights in (("loses", lost), ("keeps", kept)):
            yield from [(_Danger.LOSS, f"{name} {verb} the role {role}") for role in sorted(rights.roles)]
            if rights.tables:
                yield _Danger.LOSS, f"{name} {verb} the right to read every row of {keys.tables_text(rights.tables)}"
            for access, some in rights.by_access():
                if some:
                    yield _Danger.LOSS, f"{name} {verb} the right to {access} {keys.text(some)}"


def _about_journal(now: Policy, after: Policy, members: Sequence[str]) -> Iterator[_Effect]:
    """Yield the effects on journal access.  Like a grant, `read_journal` applies only while access control is on."""
    if not after.enabled:
        for name in sorted(after.journal_readers - now.journal_readers):
            yield _Danger.JOURNAL, f"once access control is on, {_who(name, members)} {_JOURNAL}"
        return
    for name in sorted(now.journal_readers | after.journal_readers):
        had = now.enabled and now.may_read_journal(name)
        has = after.may_read_journal(name)
        everybody = prefix_of(member_of(name)) + "*"
        if has and not had:
            yield _Danger.JOURNAL, f"{_who(name, members)} {_JOURNAL}"
        elif had and not has:
            yield _Danger.LOSS, f"{name} loses the right to read the whole journal"
        elif had and everybody in now.journal_readers and everybody not in after.journal_readers:
            yield _Danger.LOSS, f"{name} keeps the right to read the whole journal"


def _who(name: str, members: Sequence[str]) -> str:
    return name if member_of(name) in members else f"{name}, once {member_of(name)} is a member,"


def _gains(name: str, gained: _Rights, keys: _Keys) -> Iterator[_Effect]:
    member = member_of(name)
    who = _who(name, keys.members)
    if gained.tables:
        yield _Danger.TABLES, f"{who} MAY READ EVERY ROW OF {keys.tables_text(gained.tables)}"
    if ROOT in gained.roles:
        yield _Danger.ROOT, f"{who} BECOMES ROOT: it may read and write all keys, and has every role"
        return
    for access, some in gained.by_access():
        if others := [owner for owner in keys.owners(some) if owner != member]:
            danger = _Danger.READS_OTHERS_KEYS if access == "read" else _Danger.WRITES_OTHERS_KEYS
            yield danger, f"{who} MAY {access.upper()} KEYS OF {', '.join(others)}: {keys.text(some)}"
        elif some:
            yield _Danger.GAIN, f"{who} may {access} {keys.text(some)}"
    yield from [(_Danger.GAIN, f"{who} gets the role {role}") for role in sorted(gained.roles)]


def _about_limits(now: Policy, after: Policy, keys: _Keys) -> Iterator[_Effect]:
    if now.store_bytes_max != after.store_bytes_max:
        old_size = size_text(now.store_bytes_max)
        new_size = size_text(after.store_bytes_max)
        yield _Danger.LIMIT, f"the limit of the store goes from {old_size} to {new_size}"
    for prefix in sorted({*now.quotas, *after.quotas}):
        before = now.quotas.get(prefix, (None, None))
        then = after.quotas.get(prefix, (None, None))
        owners = ", ".join(keys.owners(keys.within(_below(prefix))))
        quota = f'the quota of "{key_text(prefix)}*"'
        if owners not in ("", OWNER):
            quota += f" (keys of {owners})"
        steps = f"from {_limits_text(before)} to {_limits_text(then)}"
        if any(old is not None and new is None for old, new in zip(before, then, strict=True)):
            yield _Danger.NO_QUOTA, f"A LIMIT IS SWITCHED OFF: {quota} goes {steps}"
        elif before != then:
            yield _Danger.LIMIT, f"{quota} goes {steps}"


def _limits_text(limits: Limits) -> str:
    size, count = limits
    parts = ([] if size is None else [size_text(size)]) + ([] if count is None else [f"{count} keys"])
    return " and ".join(parts) or "none"
