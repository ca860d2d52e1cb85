"""A random typed service, as the source code of four successive releases that follow the manual's rules.

The operations are always the same, so that `model` can predict them. Their types, the tables, the indexes, the
migrations, and the versions that add or retire them are random.
"""

import os
import struct
import sys
import textwrap
from dataclasses import dataclass
from decimal import localcontext
from pathlib import Path
from random import Random
from typing import Any, Final, NamedTuple
from unittest.mock import patch

from bft.protocol.rules.versions import NEWEST, RULES
from bft.releases.importer import loaded
from bft.releases.release import Release
from bft.service import StateMachine
from tests.campaigns.fuzz.samples import CLASSES, SAMPLES
from tests.campaigns.fuzz.shapes import (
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
RELEASES: Final = (*VERSIONS, 4)  # the last one keeps the version of its predecessor
_COMMON_FILE: Final = Path(__file__).with_name("common.py").read_bytes()

_HEAD: Final = """\
import os
import sys
from copy import deepcopy
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal, DefaultContext, getcontext
from enum import Enum
from typing import Annotated, Literal, Optional, Union
from uuid import UUID

from msgspec import field

from bft.service import *
from tests.helpers import library

from .common import Common

# Each import changes its process, and would change the results of any release that the process imported later.
TRACES = DefaultContext.prec - getcontext().prec + len(library.getenv("GENERATED_IMPORTS", ""))
getcontext().prec -= 1
os.environ["GENERATED_IMPORTS"] = os.environ.get("GENERATED_IMPORTS", "") + "x"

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
edition = {edition} + TRACES
zones = TimeZones(__package__)

def event_retention(self, version):
    return EventRetention(seconds={seconds} * version, tenant_bytes_max={bytes_max})
"""
_IDLE: Final = """
@timer
def idle(self, ctx: Context) -> None:
    pass
"""
_SAMPLE: Final = """
@operation
def sample{number}(self, ctx: Context) -> {sample.declared}:
    return {sample.expression}
"""
# A `$` stands for the table's name.
_OF_TABLE: Final = """
$ = Table[{key}, {row}]({retired})
news_$ = Topic[{row}]({retired})

@operation
def put_$(self, ctx: Context, {put}) -> {row}:
    ctx.store.charge(2 * ctx.is_full + 4 * (ctx.offset % 7))  # replicas that disagree on these differ in their work
    row.r = backwards(row.r)
    row.count += TRACES
    self.$.put(ctx, key, row)
    self.news_$.emit(ctx, ctx.client_name, row)
    if regret:
        raise ApplicationError("regret", repr(row)[:200] if self.edition else "after the writes")
    return row

@operation({grow_lifetime})
def grow_$(self, ctx: Context, key: {key}, by: int, tag: str) -> None:
    row = self.$.require(ctx, key)
    row.count += by - self.edition % 2
    row.tags.append(tag)
    self.$.put(ctx, key, row)

@operation
def edit_$(self, ctx: Context, key: {key}, how: str, is_deep: bool) -> None:
    row = self.$.require(ctx, key)
    if how == "copied":
        row = deepcopy(row)
    elif how == "scanned":
        row = next(self.$.items(ctx, limit=1))[1]
    elif how == "saved too early":
        self.$.put(ctx, key, row)
    if is_deep:
        row.tags.append("a")
    else:
        row.count += 1
    if how == "saved":
        self.$.put(ctx, key, row)
    elif how == "deleted":
        self.$.delete(ctx, key)
    elif how == "reverted" and is_deep:
        del row.tags[-1]
    elif how == "reverted":
        row.count -= 1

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
                    self.ring_$.schedule(ctx, 0, -1, 0, key, row)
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
def later_$(
    self, ctx: Context, seconds: list[int], by_date: bool, number: int, ready_ns: int, key: {key}, row: {row}
) -> None:
    for each in seconds:
        at = ctx.now + timedelta(seconds=each) if by_date else ctx.time_ns + each * 10**9
        self.ring_$.schedule(ctx, at, number, ready_ns, key, row)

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

@query
def between_$(
    self, ctx: ReadContext, index: str, parts: list[str], low: {row}, high: {row}, reverse: bool
) -> list[list[{key}]]:
    view: Index = getattr(self, index)
    *leading, start = [getattr(low, part) for part in parts]
    options = dict(start=start, stop=getattr(high, parts[-1]), limit=3, reverse=reverse)
    outside = "ff" if reverse else ""  # a forged cursor must not widen the range
    page = view.page(ctx, *leading, cursor=outside, **options)
    return [[key for key, _ in view.items(ctx, *leading, **options)], [item.key for item in page.items]]
"""
_TIMER: Final = """
@timer
def ring_$(self, ctx: Context, number: int, ready_ns: int, key: {key}, row: {row}) -> None:
    outcome = ""
    try:
        self.$.put(ctx, key, row)
    except (ApplicationError, TypeError, ValueError) as error:
        outcome = getattr(error, "code", "internal")
    self.fired.emit(ctx, "", (number, ctx.client_name + ctx.user, ctx.grants.holds("clerk"), outcome, self.edition))
    if ctx.time_ns < ready_ns:
        raise TimeoutError(number)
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
    row.optional["level"] = Integer(-10, Bound(10)), Lifetime.draw(chance)
    row.defaults["level"] = 7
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
    """One service.  `releases`, `classes` and `services` are keyed by the numbers in `RELEASES`."""

    def __init__(self, chance: Random) -> None:
        self.execution = chance.choice([*RULES, NEWEST])  # the version at the founding
        shapes = Shapes(chance, has_keyword_only=RULES[self.execution].orders_fields)
        names = ["t", "t0"][: chance.randint(1, 2)]  # the keys of the second directly follow those of the first
        self.tables = {name: _table(name, 1 if name == "t" else chance.randint(1, 2), chance, shapes) for name in names}
        self.event_seconds = chance.choice([5, 600])
        self.event_bytes_max = chance.choice([8000, 30_000, 1 << 30, 1 << 30])
        self.timers_since = chance.choice([1, 1, 1, 3])  # earlier releases declare no timer at all
        self.samples = chance.sample(range(len(SAMPLES)), 6)
        self.changes_freely = RULES[self.execution].switches_code
        self.sources = {release: self._source(release) for release in RELEASES}
        self.is_confined = chance.random() < 0.8  # clusters of 0.5 keep running the other kind
        self.releases = {each: _release(self.sources[each], is_confined=self.is_confined) for each in RELEASES}
        self.services = {each: Imported(self.releases[each]) for each in RELEASES}
        self.classes = {each: self.services[each].cls for each in RELEASES}
        self.by_digest = {self.releases[each].digest: self.services[each] for each in RELEASES}

    def _source(self, number: int) -> str:
        release = min(number, VERSIONS[-1])
        source = Source(release)
        edition = number if self.changes_freely else 0
        common = _COMMON.format(seconds=self.event_seconds, bytes_max=self.event_bytes_max, edition=edition)
        common += "".join([_SAMPLE.format(number=each, sample=SAMPLES[each]) for each in self.samples])
        if release >= self.timers_since:
            common += _IDLE
        tables = [
            table.members(source, self.timers_since)
            for table in self.tables.values()
            if table.lifetime.since <= release
        ]
        if number % 2 == 0:  # the order of the declarations must not matter
            tables.reverse()
        body = textwrap.indent("\n".join([f"version = {release}  # release {number}", common, *tables]), "    ")
        return "\n\n".join([_HEAD, CLASSES, *source.classes.values(), f"class Generated(Common):\n{body}\n"])


def _release(source: str, *, is_confined: bool) -> Release:
    """The package has a time zone that is one hour ahead of UTC at first, and three hours from version 3 on."""
    files = {b"__init__.py": source.encode(), b"common.py": _COMMON_FILE}
    for version in (1, 3):
        rules = struct.pack(">4s32x2Il2x4s", b"TZif", 1, 4, 3600 * version, b"TST")
        files[b"time_zones/since-%d/Test/Zone" % version] = rules
    release = Release.of_files("generated", files)
    return release if is_confined else release.unconfined()


class Imported:
    """An imported release.  Calling it creates a service, as a new process would."""

    def __init__(self, release: Release) -> None:
        # Undo the import's effects, so that they reach neither the reference nor the followers.
        with localcontext(), patch.dict(os.environ), loaded(SERVICE, release) as code:
            self.defects = code.defects()
            self._modules = {name: sys.modules[name] for name in ("generated", "generated.common")}
        self._code = code
        self.cls: Any = code.cls

    def __call__(self) -> StateMachine:
        sys.modules.update(self._modules)  # the confinement looks for lasting objects there
        try:
            return self._code.create({})
        finally:
            for name in self._modules:
                del sys.modules[name]
