"""Compares the declarations of two releases of a typed service: operations, tables, indexes, topics and so on.

Clients, rows and scheduled timers outlive the release that they were made for.  The newer release must therefore
declare the version in force exactly as the older one does, and mark every difference with the version that makes it.
Only new tables, topics and timers need no mark, because callers cannot reach them directly.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from enum import Enum, auto
from functools import partial
from itertools import chain, product
from math import inf
from typing import Any, Final, NamedTuple

from bft.protocol.contract.state_machine import StateMachine
from bft.protocol.contract.typed_hooks import typed_hooks_of
from bft.protocol.values.completion import checking, completer
from bft.protocol.values.names import names_of
from bft.protocol.values.scalars import (
    EARLIER_PLACES,
    canonical_text,
    expectation_of,
    includes_decimal,
    is_scalar,
    places_call,
)
from bft.protocol.values.schema import Schema, alternatives

type Declarations = dict[str, dict[str, dict[str, Any]]]  # by kind, such as "tables", and then by stored name
type _Named = dict[str, dict[str, Any]]  # the declarations of one kind, or the fields of a record

BOUND_KEYWORDS: Final = {  # JSON Schema keywords, mapped to the corresponding arguments of `Meta`
    "exclusiveMinimum": "gt",
    "minimum": "ge",
    "exclusiveMaximum": "lt",
    "maximum": "le",
    "multipleOf": "multiple_of",
    "minLength": "min_length",
    "maxLength": "max_length",
    "x-minBytes": "min_length",
    "x-maxBytes": "max_length",
    "minItems": "min_length",
    "maxItems": "max_length",
    "minProperties": "min_length",
    "maxProperties": "max_length",
    "pattern": "pattern",
}
_KINDS: Final = ("tables", "operations", "topics", "timers")  # tables first, because a record is easiest to find there
_PARTS: Final = {"result": ".result", "row": ".row", "event": ".event"}
_ANOTHER_FIELD: Final = "leave it unchanged and add a new field with `since(NEXT)`"
_NEXT: Final = re.compile(r"\bNEXT(?=[,:)`])")  # in advice, but not in a value such as 'NEXT_DAY'
_HERE: Final = "\0"  # stands for a change's place in its text


class Kind(Enum):
    """What a change means for approvers and for the author."""

    ROLE = auto()  # other clients may call an operation
    ALTERATION = auto()  # a new name, or more decimal places
    IMPOSSIBLE = auto()  # no mark can declare it
    OTHER = auto()


class Change(NamedTuple):
    """One difference between two sets of declarations."""

    what: str
    advice: str  # how to declare the change for version NEXT, or "" if it does not require a new version
    kind: Kind = Kind.OTHER
    place: str = ""  # replaces `_HERE`, once the places with the same change have been collected


def declarations_of(service: StateMachine | type[StateMachine], version: int) -> Declarations:
    """Return what a service declares for one of its versions.  The declarations of an untyped service are empty."""
    return typed_hooks_of(service).declarations(version)


def changes_between(old: Declarations, new: Declarations) -> list[Change]:
    """Return every difference between the declarations of two versions, beginning with the changed roles."""
    changes = _Comparison(guesses_renames=False).of_service(old, new)
    return sorted(_merged(changes), key=lambda change: change.kind is not Kind.ROLE)


def conflicts_between(in_force: Declarations, of_code: Declarations, version: int) -> list[str]:
    """Describe each way in which the code's declaration of `version` differs from the cluster's, and how to fix it.

    The impossible changes come first, because the author may have to choose another design.
    """
    impossible = []
    others = []
    for change in _merged(_Comparison(guesses_renames=True).of_service(in_force, of_code)):
        line = f"{change.what}: {_NEXT.sub(str(version + 1), change.advice)}"
        if change.kind is Kind.IMPOSSIBLE:
            impossible.append(f"impossible: {line}")
        elif change.advice:
            others.append(line)
    return impossible + others


def _merged(changes: Iterable[Change]) -> Iterator[Change]:
    """Yield each change once, however many tables, operations and topics use the record or the type that it is in."""
    places: dict[Change, list[str]] = {}
    for change in changes:
        places.setdefault(change._replace(place=""), []).append(change.place)
    for change, (first, *others) in places.items():
        what = change.what.replace(_HERE, first)
        if others:
            what += f" (also {', '.join(others)})"
        yield change._replace(what=what)


class _Comparison:
    """With `guesses_renames`, something that is gone is compared with something similar that is new."""

    def __init__(self, *, guesses_renames: bool) -> None:
        self._guesses_renames: Final = guesses_renames

    def of_service(self, old: Declarations, new: Declarations) -> Iterator[Change]:
        pairs = {kind: self._pairs(old[kind], new[kind], _OUTLINES.get(kind)) for kind in _KINDS}
        for kind in _KINDS:
            yield from self._of_kind(kind.removesuffix("s"), old[kind], new[kind], pairs[kind])
        yield from _of_table_parts("indexes", "index", old, new, pairs["tables"])
        yield from _of_table_parts("migrations", "migration", old, new, pairs["tables"])

    def _pairs(self, old: _Named, new: _Named, outline_of: Callable[[Any], object] | None) -> dict[str, str]:
        """Return the key in `new` for each declaration in `old` that has a successor.

        A guess must be the only one possible, because advice that swapped `approve` and `reject` would pass all checks.
        """
        pairs = {key: key for key in old if key in new}
        if not self._guesses_renames or outline_of is None:
            return pairs
        tests: list[Callable[[str, str], bool]] = [
            lambda gone, added: not set(names_of(gone, old[gone])).isdisjoint(names_of(added, new[added])),
            lambda gone, added: old[gone] == new[added],
            lambda gone, added: outline_of(old[gone]) == outline_of(new[added]),
        ]
        for is_alike in tests:
            unpaired = product(old.keys() - pairs.keys(), new.keys() - pairs.values())
            alike = [pair for pair in unpaired if is_alike(*pair)]
            candidates = Counter(chain.from_iterable(alike))
            pairs |= {gone: added for gone, added in alike if candidates[gone] == candidates[added] == 1}
        return pairs

    def _field_pairs(self, old: _Named, new: _Named) -> dict[str, str]:
        """Like `_pairs`, for fields or arguments.  These keep their order, which decides between similar ones."""
        pairs = {key: key for key in old if key in new}
        if self._guesses_renames:
            for gone in [key for key in old if key not in pairs]:
                unpaired = [added for added in new if added not in pairs.values()]
                if alike := [added for added in unpaired if _members_of(old[gone]) == _members_of(new[added])]:
                    pairs[gone] = alike[0]
        return pairs

    def _of_kind(self, noun: str, old: _Named, new: _Named, pairs: dict[str, str]) -> Iterator[Change]:
        for key, declared in old.items():
            before = names_of(key, declared)
            mark = f'`renamed_from={{NEXT: "{before[-1]}"}}`'
            if key in pairs:
                after = names_of(pairs[key], new[pairs[key]])
                yield from _of_names(noun, "", before, after, f"add {mark} to it")
                yield from self._of_declaration(noun, after[-1], declared, new[pairs[key]])
            elif noun == "timer":
                advice = "keep the timer under this name, because calls to it may still be scheduled"
                yield Change(f"the timer {key} was removed", advice, Kind.IMPOSSIBLE)
            else:
                advice = f"keep the {noun} under this name and declare it with `retired=NEXT`"
                if noun != "topic" and new.keys() - pairs.values():
                    advice = f"if you have renamed it, add {mark} to it; otherwise {advice}"
                yield Change(f"the {noun} {before[-1]} was removed", advice)
        for key in [key for key in new if key not in pairs.values()]:
            what = f"the {noun} {names_of(key, new[key])[-1]} is new"
            if noun == "operation":  # it may replace a retired one that required another role
                role = "no role" if new[key]["role"] is None else f"the role {new[key]['role']}"
                yield Change(f"{what}, and requires {role}", "declare it with `since=NEXT`")
            else:
                yield Change(what, "")

    def _of_declaration(self, noun: str, name: str, old: dict[str, Any], new: dict[str, Any]) -> Iterator[Change]:
        another = f"leave it unchanged and add a new {noun}"
        if old.get("query") != new.get("query"):
            description = "a query" if new["query"] else "an operation that may write"
            yield Change(f"{name} is now {description}", another, Kind.IMPOSSIBLE)
        if old.get("role") != new.get("role"):
            yield _of_role(name, old["role"], new["role"])
        if old.get("key") != new.get("key"):
            what = f"the key of the table {name} changes from {', '.join(old['key'])} to {', '.join(new['key'])}"
            reason = "a key's type, including its decimal places, decides where each row is stored"
            yield Change(what, f"{reason}, so {another}", Kind.IMPOSSIBLE)
        if old.get("retired") != new.get("retired"):
            state = "retired" if new["retired"] else "no longer retired"
            yield Change(f"the {noun} {name} is {state}", "only a later version can retire it, with `retired=NEXT`")
        if "arguments" in old:
            yield from self._of_idempotency_key(name, old, new)
            yield from self._of_fields("argument", name, old["arguments"]["properties"], new["arguments"]["properties"])
        for part, suffix in _PARTS.items():
            if part in old:
                yield from self._of_type(name + suffix, old[part], new[part])

    def _of_idempotency_key(self, name: str, old: dict[str, Any], new: dict[str, Any]) -> Iterator[Change]:
        before = old.get("idempotency_key")
        after = new.get("idempotency_key")
        arguments = new["arguments"]["properties"]
        shown = "none" if after is None else names_of(after, arguments.get(after, {}))[-1]
        if before is None:
            if after is not None:
                yield Change(f"{name} now executes once for each {shown}", "")
        elif self._field_pairs(old["arguments"]["properties"], arguments).get(before, before) != after:
            advice = "keep it, because clients repeat their calls"
            yield Change(f"the idempotency key of {name} changes from {before} to {shown}", advice, Kind.IMPOSSIBLE)

    def _of_type(self, where: str, old: Schema, new: Schema) -> Iterator[Change]:
        old_members = {_name_of(member): member for member in alternatives(old)}
        new_members = {_name_of(member): member for member in alternatives(new)}
        if old_members.keys().isdisjoint(new_members):
            what = f"{_HERE} changes from {' or '.join(old_members)} to {' or '.join(new_members)}"
            yield Change(what, _ANOTHER_FIELD, Kind.IMPOSSIBLE, where)
            return
        for name in old_members | new_members:
            if name not in old_members:
                advice = "mark the new member, as in Annotated[A | B, since(NEXT, B)]"
                yield Change(f"{_HERE} can now be {name}", advice, place=where)
            elif name not in new_members:
                advice = "keep the member and mark it, as in Annotated[A | B, retired(NEXT, B)]"
                yield Change(f"{_HERE} can no longer be {name}", advice, place=where)
            else:
                yield from self._of_member(where, old_members[name], new_members[name])

    def _of_member(self, where: str, old: Schema, new: Schema) -> Iterator[Change]:
        for change in (*_of_choices(old.get("enum"), new.get("enum")), *_of_bounds(old, new), *_of_decimal(old, new)):
            yield change._replace(place=where)
        if "properties" in old:
            yield from self._of_fields("field", where, old["properties"], new["properties"])
        inner = {"items": f"{where}[*]", "propertyNames": f"a key of {where}", "additionalProperties": f"{where}[*]"}
        for keyword, place in inner.items():
            if keyword in old and keyword in new:
                yield from self._of_type(place, old[keyword], new[keyword])
        for at, pair in enumerate(zip(old.get("prefixItems", ()), new.get("prefixItems", ()), strict=True)):
            yield from self._of_type(f"{where}[{at}]", *pair)

    def _of_fields(self, noun: str, where: str, old: _Named, new: _Named) -> Iterator[Change]:
        pairs = self._field_pairs(old, new)
        for key, field in old.items():
            before = names_of(key, field)
            if key not in pairs:
                advice = "keep it for stored data and older callers; with a default, it can be `retired(NEXT)`"
                yield Change(f"the {noun} {before[-1]} of {_HERE} was removed", advice, Kind.IMPOSSIBLE, where)
                continue
            successor = new[pairs[key]]
            after = names_of(pairs[key], successor)
            advice = _rename_advice(noun, before, after[-1], has_default="default" in successor)
            for change in _of_names(noun, f" of {_HERE}", before, after, advice):
                yield change._replace(place=where)
            yield from self._of_field(f"{where}.{after[-1]}", field, successor)
        for key in [key for key in new if key not in pairs.values()]:
            advice = "mark it and give it a default, as in Annotated[str, since(NEXT)] = ''"
            yield Change(f"the {noun} {names_of(key, new[key])[-1]} of {_HERE} is new", advice, place=where)
        order = [pairs[key] for key in old if key in pairs]
        if order != [key for key in new if key in order]:
            advice = f"keep the order {', '.join([names_of(key, new[key])[-1] for key in order])}"
            yield Change(f"the {noun}s of {_HERE} were reordered", advice, Kind.IMPOSSIBLE, where)

    def _of_field(self, where: str, old: Schema, new: Schema) -> Iterator[Change]:
        inner = list(self._of_type(where, old, new))
        before, after = [repr(field["default"]) if "default" in field else "none" for field in (old, new)]
        if before != after and not (inner and _has_same_default(old, new)):
            what = f"the default of {_HERE} changes from {before} to {after}"
            yield Change(what, _ANOTHER_FIELD, Kind.IMPOSSIBLE, where)
        if ("const" in old) != ("const" in new):
            state = "retired" if "const" in new else "no longer retired"
            yield Change(f"{_HERE} is {state}", "only a later version can retire it, with `retired(NEXT)`", place=where)
        yield from inner


def _of_table_parts(
    kind: str, noun: str, old: Declarations, new: Declarations, tables: dict[str, str]
) -> Iterator[Change]:
    """Yield the changes to indexes or migrations.  `tables` maps the keys of the old tables to those of the new ones.

    Both affect what a table writes, so they require a new version unless the table itself is new.
    """
    for name in sorted(old[kind].keys() | new[kind].keys()):
        before = old[kind].get(name)
        after = new[kind].get(name)
        if after is None:
            advice = "keep it under this name, because the rows depend on it; to retire an index, use `retired=NEXT`"
            yield Change(f"the {noun} {name} was removed", advice, Kind.IMPOSSIBLE)
            continue
        if before is None:
            needs_version = after["table"] in tables.values() or after["since"] > 1 or after.get("retired")
            advice = "declare it with `since=NEXT`" if needs_version else ""
            description = f"unique {noun}" if after.get("unique") else noun
            table = names_of(after["table"], new["tables"][after["table"]])[-1]
            yield Change(f"the {description} {name} of {table} is new", advice)
            continue
        before = before | {"table": tables.get(before["table"], after["table"])}  # a missing table is its own finding
        if before | {"retired": True} == after != before:
            yield Change(f"the index {name} is retired", "only a later version can retire it, with `retired=NEXT`")
        elif before != after:
            advice = "leave it unchanged and add a new one with `since=NEXT`"
            yield Change(f"the {noun} {name} changes", advice, Kind.IMPOSSIBLE)


# --- names and roles


def _of_names(noun: str, owner: str, before: list[str], after: list[str], advice: str) -> Iterator[Change]:
    if before == after:
        return
    if before[-1] == after[-1]:
        old, new = [", ".join(names[:-1]) or "none" for names in (before, after)]
        what = f"the earlier names of the {noun} {after[-1]}{owner} change from {old} to {new}"
        yield Change(what, "keep each `renamed_from` that is in force as it is", Kind.ALTERATION)
        return
    if len(before) > 1:
        advice += ", and keep its earlier `renamed_from`"
    verb = "is renamed" if before[0] == after[0] else "seems to be renamed"
    yield Change(f"the {noun} {before[-1]}{owner} {verb} to {after[-1]}", advice, Kind.ALTERATION)


def _rename_advice(noun: str, before: list[str], name: str, *, has_default: bool) -> str:
    declaration = f'{name}: Annotated[..., renamed_from(NEXT, "{before[-1]}")]'
    if noun == "field":
        default = ", default=..." if has_default else ""
        declaration += f' = msgspec.field(name="{before[0]}"{default})'
    return f"write `{declaration}`"


def _of_role(name: str, old: str | None, new: str | None) -> Change:
    if new is None:
        what = f"ROLE: {name} no longer requires the role {old}, so every client of the service may call it"
    elif old is None:
        what = f"ROLE: {name} now requires the role {new}, and required none before"
    else:
        what = f"ROLE: {name} now requires the role {new} instead of {old}"
    before = "None" if old is None else f'"{old}"'
    return Change(what, f"add `role_before={{NEXT: {before}}}` to it", Kind.ROLE)


# --- types


def _name_of(member: Schema) -> str:
    """Return a name that distinguishes a member within its union: its type, or its tag if it is a tagged record."""
    if "x-tag" in member:
        return f"the record {member['x-tag']!r}"
    if "properties" in member:
        return "a record"
    if "prefixItems" in member:
        return f"a tuple of {len(member['prefixItems'])}"
    if member.get("format") == "decimal":
        return "a decimal number"
    if is_scalar(member):
        return expectation_of(member).partition(",")[0]
    if "contentEncoding" in member:
        return "bytes"
    names = {
        "null": "None",
        "boolean": "bool",
        "integer": "int",
        "string": "str",
        "array": "a list",
        "object": "a dict",
    }
    return names[member["type"]]


def _members_of(schema: Schema) -> list[str]:
    return [_name_of(member) for member in alternatives(schema)]


def _of_choices(old: list[object] | None, new: list[object] | None) -> Iterator[Change]:
    if old is None or new is None:
        if old != new:
            what = f"the values of {_HERE} change from {old or 'any'} to {new or 'any'}"
            yield Change(what, _ANOTHER_FIELD, Kind.IMPOSSIBLE)
        return
    for value in new:
        if value not in old:
            advice = f"mark the value, as in Annotated[..., since(NEXT, {value!r})]"
            yield Change(f"{_HERE} has the new value {value!r}", advice)
    for value in old:
        if value not in new:
            advice = f"keep the value and mark it, as in Annotated[..., retired(NEXT, {value!r})]"
            yield Change(f"{_HERE} no longer has the value {value!r}", advice)


def _of_bounds(old: Schema, new: Schema) -> Iterator[Change]:
    before = _bounds_of(old)
    after = _bounds_of(new)
    if before == after:
        return
    what = f"the bounds of {_HERE} change from {_meta_call(before)} to {_meta_call(after)}"
    old_low, old_high = _interval(before)
    new_low, new_high = _interval(after)
    if new_low > old_low or new_high < old_high:
        yield Change(what, "keep the bounds; to narrow one, check it in the operation", Kind.IMPOSSIBLE)
    else:
        yield Change(what, f"add `since(NEXT, before={_meta_call(before)})`")


def _bounds_of(member: Schema) -> dict[str, Any]:
    return {name: member[keyword] for keyword, name in BOUND_KEYWORDS.items() if keyword in member}


def _meta_call(bounds: dict[str, Any]) -> str:
    return f"Meta({', '.join([f'{name}={bound!r}' for name, bound in bounds.items()])})"


def _interval(bounds: dict[str, Any]) -> tuple[float, float]:
    """Return the least and the greatest value of an integer, or length of anything else."""
    low = max(bounds.get("ge", -inf), bounds.get("gt", -inf) + 1, bounds.get("min_length") or -inf)
    high = min(bounds.get("le", inf), bounds.get("lt", inf) - 1, bounds.get("max_length", inf))
    return low, high


def _of_decimal(old: Schema, new: Schema) -> Iterator[Change]:
    if old.get("format") != "decimal":
        return
    if places_call(old) != places_call(new):
        what = f"{_HERE} changes from {expectation_of(old)} to {expectation_of(new)}"
        if includes_decimal(new, old):
            yield Change(what, f"add `since(NEXT, before={places_call(old)})`", Kind.ALTERATION)
        else:
            advice = (
                f"keep `{places_call(old)}`, which stored values need, and round or check new ones in the operation"
            )
            yield Change(what, advice, Kind.IMPOSSIBLE)
    elif old.get(EARLIER_PLACES) != new.get(EARLIER_PLACES):
        advice = "keep each `since(..., before=places(...))` that is in force as it is, because older clients need it"
        yield Change(f"the earlier places of {_HERE} change", advice, Kind.ALTERATION)


def _has_same_default(old: Schema, new: Schema) -> bool:
    """Return whether the new type reads the old default as its own, for example with more decimal places."""
    complete = completer(new, checking(lambda scalar: partial(canonical_text, schema=scalar)))
    with suppress(LookupError, TypeError, ValueError):
        return bool((complete(old["default"]) if complete else old["default"]) == new["default"])
    return False


_OUTLINES: Final[dict[str, Callable[[Any], object]]] = {  # for the kinds that can be renamed
    "tables": lambda table: (table["key"], _members_of(table["row"])),
    "operations": lambda each: (each["query"], [*map(_members_of, each["arguments"]["properties"].values())]),
}
