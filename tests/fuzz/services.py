"""A random typed service, as the source code of three successive releases that follow the manual's rules.

The operations are always the same, so that `model` can predict them. Their types, the tables, the indexes, the
migrations, and the versions that add or retire them are random.
"""

import sys
import textwrap
from dataclasses import dataclass
from random import Random
from types import ModuleType
from typing import Any, Final, NamedTuple

from bft.releases.release import Release
from tests.fuzz.shapes import (
    BOOLEAN,
    NEVER,
    SCALARS,
    VERSIONS,
    AnyText,
    Bound,
    Fields,
    Fixed,
    Integer,
    Lifetime,
    Listed,
    Many,
    Shape,
    Shapes,
    Source,
    Text,
)

SERVICE: Final = "generated:Generated"
# A declared type, and a value of another type that has valid JSON or an order that differs between processes.
MISFITS: Final = [
    ("list[list[str]]", "{frozenset('ab'), frozenset('cd')}"),
    ("bytes", "'deadbeef'"),
    ("str", "b'abc'"),
    ("str", "Decimal(1)"),
    ("int", "True"),
    ("int", "1.0"),
    ("bool", "1"),
    ("date", "ctx.now"),
    ("datetime", "datetime(2027, 1, 1)"),
    ("UUID", "str(UUID(int=1))"),
    ("Annotated[Decimal, places(1)]", "Decimal('0.25')"),
    ("dict[str, int]", "{1: 1}"),
    ("tuple[int, int]", "(1, 2, 3)"),
    ("Literal['a', 1]", "'b'"),
    ("Annotated[int, Meta(multiple_of=2)]", "1"),
    ("Annotated[str, Meta(pattern='^a')]", "'b'"),
    ("Annotated[bytes, Meta(min_length=1)]", "b''"),
    ("Annotated[dict[str, int], Meta(max_length=0)]", "{'a': 1}"),
]

_HEAD: Final = """\
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal, getcontext
from enum import Enum
from typing import Annotated, Literal, Optional, Union
from uuid import UUID

from bft.service import *

def aged(digit):
    def convert(key, row, version):
        if row.text == "poison" and version == 2:
            raise ValueError("the service's own bug")
        row.age = 10 * row.age + digit
        return row
    return convert

def backwards(value):
    return dict(reversed(value.items())) if isinstance(value, dict) else value
"""
_COMMON: Final = """
fired = Topic[tuple[int, str, bool, str]]()

def event_retention(self, version):
    return EventRetention(seconds={seconds}, tenant_bytes_max={bytes_max})

def may_subscribe(self, ctx, topic_prefix):
    return ctx.grants.holds("clerk")

@operation(role="clerk")
def context(self, ctx: Context) -> tuple[str, str, str, int, int, int, str]:
    third = str(Decimal(1) / 3)
    getcontext().prec = 3  # the next call must not notice
    return ctx.client_name, ctx.user, ctx.tenant, ctx.version, ctx.time_ns, ctx.now_ns, third

@operation
def misfit(self, ctx: Context) -> {misfit[0]}:
    return {misfit[1]}

@query
def exhaust(self, ctx: ReadContext) -> None:
    ctx.store.charge(1 << 40)

@operation
def burn(self, ctx: Context, work: int) -> None:
    ctx.store.charge(work)
"""
# A `$` stands for the table's name.
_OF_TABLE: Final = """
$ = Table[{key}, {row}]({retired})
news_$ = Topic[{row}]({retired})

@operation
def put_$(self, ctx: Context, {put}) -> {row}:
    ctx.store.charge(2 * ctx.is_full + 4 * (ctx.offset % 7))  # replicas that disagree on these differ in their work
    row.r = backwards(row.r)
    self.$.put(ctx, key, row)
    self.news_$.emit(ctx, ctx.client_name, row)
    if regret:
        raise ApplicationError("regret", "after the writes")
    return row

@operation({grow_lifetime})
def grow_$(self, ctx: Context, key: {key}, by: int, tag: str) -> None:
    row = self.$.require(ctx, key)
    row.count += by
    row.tags.append(tag)
    self.$.put(ctx, key, row)

@operation
def drop_$(self, ctx: Context, key: {key}) -> tuple[bool, bool]:
    return self.$.has(ctx, key), self.$.delete(ctx, key)

@operation
def each_$(self, ctx: Context, puts: list[tuple[{key}, {row}, bool]], regret: bool) -> int:
    try:
        with ctx.atomic():
            for key, row, regrets in puts:
                try:
                    self.put_$(ctx, key, row, regrets)
                except ApplicationError as error:
                    if error.code not in ("regret", "duplicate"):
                        raise
                self.$.count(ctx)
            if regret:
                self.$.delete(ctx, key)
                if ctx.version >= {timer_since}:
                    self.ring_$.schedule(ctx, 0, -1, key, row)
                raise StopIteration
    except StopIteration:
        pass
    return self.$.count(ctx)

@operation
def fill_$(self, ctx: Context, keys: list[{key}], row: {row}) -> None:
    for number, key in enumerate(keys):
        row.text = f"f{{number}}"
        self.$.put(ctx, key, row)

@operation
def later_$(self, ctx: Context, seconds: list[int], by_date: bool, number: int, key: {key}, row: {row}) -> None:
    for each in seconds:
        at = ctx.now + timedelta(seconds=each) if by_date else ctx.time_ns + each * 10**9
        self.ring_$.schedule(ctx, at, number, key, row)

@query
def copies_$(self, ctx: ReadContext, key: {key}, count: int) -> list[{row} | None]:
    return [self.$.get(ctx, key)] * count

@query
def scan_$(self, ctx: ReadContext, after: {key}, limit: int, reverse: bool) -> list[tuple[{key}, {row}]]:
    return list(self.$.items(ctx, {leading}after=after, limit=limit, reverse=reverse))

@query
def pages_$(self, ctx: ReadContext, index: str, limit: int, reverse: bool) -> list[list[{key}]]:
    view = getattr(self, index or "$")
    pages = [view.page(ctx, limit=limit, reverse=reverse)]
    while pages[-1].cursor is not None and len(pages) < 3:
        pages.append(view.page(ctx, cursor=pages[-1].cursor, limit=limit, reverse=reverse))
    return [[item.key for item in page.items] for page in pages]

@query
def find_$(self, ctx: ReadContext, index: str, parts: list[str], row: {row}) -> tuple[int, int, list[{key}]]:
    view = getattr(self, index)
    *leading, last = [getattr(row, part) for part in parts]
    found = [view.get(ctx, (*leading, last))] if view.unique else view.items(ctx, *leading, last, limit=3)
    keys = [pair[0] for pair in found if pair]
    return view.count(ctx, *leading, stop=last), view.count(ctx, *leading, start=last), keys
"""
_TIMER: Final = """
@timer
def ring_$(self, ctx: Context, number: int, key: {key}, row: {row}) -> None:
    outcome = ""
    try:
        self.$.put(ctx, key, row)
    except (ApplicationError, TypeError, ValueError) as error:
        outcome = getattr(error, "code", "internal")
    self.fired.emit(ctx, "", (number, ctx.client_name + ctx.user, ctx.grants.holds("clerk"), outcome))
"""


class IndexPlan(NamedTuple):
    name: str
    parts: list[str]  # fields of the row
    is_unique: bool
    lifetime: Lifetime


@dataclass
class TablePlan:
    name: str
    key: Shape
    row: Fields
    put: Fields  # the arguments of the `put` operation
    lifetime: Lifetime
    grow: Lifetime  # the lifetime of the `grow` operation
    indexes: list[IndexPlan]
    migrations: list[int]  # their versions

    def field(self, name: str) -> Shape:
        return self.row.required.get(name) or self.row.optional[name][0]

    def generation(self, version: int) -> int:
        steps = [1, *self.migrations, *[step for index in self.indexes for step in index.lifetime]]
        return max([step for step in steps if step <= version])

    def members(self, source: Source, timer_since: int) -> str:
        release = source.release
        template = _OF_TABLE + _TIMER if release >= timer_since else _OF_TABLE
        text = template.replace("$", self.name).format(
            timer_since=timer_since,
            key=self.key.declare(source),
            row=self.row.declare(source),
            put=", ".join(self.put.parameters(source)),
            retired=_options(self.lifetime._replace(since=1), release),
            grow_lifetime=_options(self.grow, release),
            leading="after[0], " if isinstance(self.key, Fixed) else "",
        )
        for decorator in ("@operation", "@query"):
            text = text.replace(f"{decorator}\n", f"{decorator}(since={self.lifetime.since})\n")
        for name, parts, is_unique, lifetime in self.indexes:
            if lifetime.since <= release:
                value = ", ".join([f"row.{part}" for part in parts])
                options = f"unique={is_unique}, {_options(lifetime, release)}"
                text += f"\n{name} = {self.name}.index(lambda row: ({value}), {options})"
        for version in self.migrations:
            if version <= release:
                text += f"\nage_{self.name}_{version} = {self.name}.migration(aged({version}), since={version})"
        return text


def _options(lifetime: Lifetime, release: int) -> str:
    return ", ".join([f"{name}={version}" for name, version in lifetime.known_to(release).items()])


def _table(name: str, since: int, chance: Random, shapes: Shapes) -> TablePlan:
    numbers = Integer(-(10**6), Bound(10**6))  # enough keys for a migration with several slices
    pairs = [Fixed([shapes.key_part(), last]) for last in (shapes.key_part(), numbers)]
    key = chance.choice([shapes.key_part(), numbers, *pairs])
    row = shapes.record(3)
    row.required |= {
        "leaf": chance.choice([shapes.leaf(), shapes.leaf(), chance.choice(SCALARS)]),
        "text": AnyText(),
        "count": Integer(-10, Bound.draw(chance, 10)),
        "tags": Many("list[{}]", Text(Bound.draw(chance, 3)), Bound.draw(chance, 3)),
        "age": _Age("int", [0]),
    }
    arguments = {"key": key, "row": row, "regret": BOOLEAN}
    put = Fields("", "", arguments, {"extra": (shapes.leaf(), Lifetime.draw(chance))})
    indexes = []
    for number in range(chance.randrange(4)):
        lifetime = Lifetime.draw(chance)
        optional = [each for each, (shape, life) in row.optional.items() if shape.is_sortable and life.since == 1]
        parts = chance.sample(["leaf", "text", "count", *optional], chance.randint(1, 2))
        indexes.append(IndexPlan(f"by_{name}_{number}", parts, chance.random() < 0.3, lifetime))
    if chance.random() < 0.3:  # some old rows are too long for this one
        indexes.append(IndexPlan(f"by_{name}_text", ["text"], chance.random() < 0.5, Lifetime(2, NEVER)))
    retired = chance.choice([NEVER, NEVER, NEVER, 3])
    grow = Lifetime(since, chance.choice([NEVER, 3]))
    migrations = [version for version in (2, 3) if chance.random() < 0.4]
    return TablePlan(
        name=name,
        key=key,
        row=row,
        put=put,
        lifetime=Lifetime(since, retired),
        grow=grow,
        indexes=indexes,
        migrations=migrations,
    )


class _Age(Listed):
    """Callers send 0 unless a call is damaged, and each migration appends its version as a digit."""

    def allows(self, value, version):
        return type(value) is int


class Plan:
    """One service.  `releases` and `classes` are keyed by the newest version that they know."""

    def __init__(self, chance: Random) -> None:
        shapes = Shapes(chance)
        names = ["t", "t0"][: chance.randint(1, 2)]  # the keys of the second directly follow those of the first
        self.tables = {name: _table(name, 1 if name == "t" else chance.randint(1, 2), chance, shapes) for name in names}
        self.event_seconds = chance.choice([5, 600])
        self.event_bytes_max = chance.choice([8000, 30_000, 1 << 30, 1 << 30])
        self.timers_since = chance.choice([1, 1, 1, 3])  # earlier releases declare no timer at all
        self.misfit = chance.choice(MISFITS)
        self.sources = {release: self._source(release) for release in VERSIONS}
        self.releases = {each: Release.of_files("generated", {b"": self.sources[each].encode()}) for each in VERSIONS}
        self.classes = {release: _imported(self.sources[release]) for release in VERSIONS}

    def _source(self, release: int) -> str:
        source = Source(release)
        common = _COMMON.format(seconds=self.event_seconds, bytes_max=self.event_bytes_max, misfit=self.misfit)
        tables = [
            table.members(source, self.timers_since)
            for table in self.tables.values()
            if table.lifetime.since <= release
        ]
        if release == 2:  # the order of the declarations must not matter
            tables.reverse()
        body = textwrap.indent("\n".join([f"version = {release}", common, *tables]), "    ")
        return "\n\n".join([_HEAD, *source.classes.values(), f"class Generated(Service):\n{body}\n"])


def _imported(source: str) -> Any:
    module = sys.modules["generated"] = ModuleType("generated")
    try:
        exec(compile(source, "generated.py", "exec"), vars(module))  # noqa: S102
    finally:
        del sys.modules["generated"]
    return module.Generated
