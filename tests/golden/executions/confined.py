"""A history of a confined release that keeps and breaks each of the five rules."""

import json
from collections.abc import Iterator

from bft.releases.importer import loaded
from bft.releases.release import Release
from tests.helpers.execution.transcript import Transcript

_SOURCE = """\
import collections, copy, enum, functools, heapq, os, pathlib, random, time, uuid
from datetime import date, datetime
from decimal import Decimal
from bft.service import *

class Row(Record):
    count: int
    tags: list[str]

class Point(Record, frozen=True):
    x: int

class Colour(enum.Enum):
    RED = 2
    BLUE = 1

class Plain:
    pass

LETTERS = set("rgbcmyk")
HEAP = [1, 2]
GROUPS = collections.defaultdict(list)
ROW = Row(0, [])
TOTAL = 0

def count():
    global TOTAL
    TOTAL += 1

def remember(seen=[]):
    seen.append(1)

def caught():
    try:
        HEAP.pop()
    except BaseException:
        return "caught"

def popped(values):
    return [values.pop() for _ in range(len(values))]

@functools.cache
def same(number):
    return number

CASES = {
    "set of strings": lambda self: list(LETTERS),
    "set of numbers": lambda self: {8, 1, 16, -3, Decimal("2.5")},
    "set of everything": lambda self: [*{"a", b"a", 1, None, (2, "a"), (1,), date(2027, 1, 1), frozenset("ba")}],
    "set of records": lambda self: [each.x for each in {Point(16), Point(8), Point(1)}],
    "set of members": lambda self: [each.name for each in set(Colour)],
    "set of ids": lambda self: [each.int for each in {uuid.UUID(int=number) for number in (16, 8, 1)}],
    "set of keys": lambda self: list(dict.fromkeys("rgbcmyk").keys() - {"k"}),
    "set operators": lambda self: (LETTERS | {"a"}, LETTERS & set("mcz"), LETTERS.difference("rgb")),
    "set emptied": lambda self: popped(set("rgbcmyk")),
    "set without an order": lambda self: list({Plain(), Plain()}),
    "local time": lambda self: (str(datetime.fromtimestamp(0)), datetime(1970, 1, 2).timestamp()),
    "address": lambda self: f"{Plain()}",
    "clock": lambda self: time.time(),
    "today": lambda self: date(2027, 1, 1).today(),
    "random": lambda self: uuid.uuid4(),
    "seeded": lambda self: random.Random(7).getrandbits(16),
    "environment": lambda self: os.getenv("HOME"),
    "hash": lambda self: hash("a"),
    "own file": lambda self: pathlib.Path(__file__).with_name("data.txt").read_text(),
    "other file": lambda self: pathlib.Path("/dev/null").read_text(),
    "self": lambda self: setattr(self, "last", 1),
    "class": lambda self: setattr(type(self), "last", 1),
    "global": lambda self: count(),
    "default": lambda self: remember(),
    "heap": lambda self: heapq.heappush(HEAP, 0),
    "record": lambda self: ROW.tags.append("a"),
    "missing key": lambda self: GROUPS["a"],
    "caught": lambda self: caught(),
    "copy": lambda self: copy.deepcopy(ROW).tags.append("a"),
    "unchanged": lambda self: (HEAP, dict(GROUPS), ROW.tags, TOTAL),
}

class Yard(Service):
    rows = Table[str, Row]()

    @operation
    def attempt(self, ctx: Context, case: str) -> str:
        self.rows.put(ctx, case, Row(0, []))
        return repr(CASES[case](self))

    @query
    def look(self, ctx: ReadContext, case: str) -> str:
        return repr(CASES[case](self))

    @operation
    def edit(self, ctx: Context, how: str) -> int:
        row = self.rows.require(ctx, "copy")
        if how == "saved too early":
            self.rows.put(ctx, "copy", row)
        if how == "nested":
            row.tags.append("a")
        else:
            row.count += 1
        if how == "saved":
            self.rows.put(ctx, "copy", row)
        elif how == "saved elsewhere":
            self.rows.put(ctx, "elsewhere", row)
        elif how == "reverted":
            row.count -= 1
        elif how == "deleted":
            self.rows.delete(ctx, "copy")
        return row.count

    @query
    def preview(self, ctx: ReadContext) -> int:
        row = self.rows.require(ctx, "copy")
        row.count += 1
        return row.count

    @operation
    def spin(self, ctx: Context, turns: int) -> None:
        left = 3
        while left:
            left -= 1
        [each for each in range(10)]
        sum(each for each in range(30))
        sum(map(lambda each: each, range(100)))
        sum(map(same, [*range(300)] * 2))
        list(set(range(1000)))
        for _ in range(turns):
            pass

    @operation
    def plan(self, ctx: Context, is_endless: bool) -> None:
        self.ring.schedule(ctx, ctx.now, is_endless)

    @timer
    def ring(self, ctx: Context, is_endless: bool) -> None:
        self.rows.put(ctx, "rung", Row(0, list(LETTERS)))
        while is_endless:
            pass
"""
_RELEASE = Release.of_files("yard", {b"__init__.py": _SOURCE.encode(), b"data.txt": b"shipped"})
_CASES = [line.split('"')[1] for line in _SOURCE.splitlines() if '": lambda self: ' in line]
_EDITS = ("forgotten", "nested", "saved too early", "reverted", "saved", "saved elsewhere", "deleted")
_TURNS_MAX = (1 << 20) - 1444  # `spin` takes the other steps before its last loop


def _call(name: str, **arguments: object) -> bytes:
    return json.dumps([name, arguments], separators=(",", ":")).encode()


def lines(version: int) -> Iterator[str]:
    # The release check would refuse `CASES`, but an approved release runs without it.
    with loaded("yard:Yard", _RELEASE) as code:
        script = Transcript(code.create({}), version)
        script.note("the release", _RELEASE.digest.encode())
        script.step("a session opens", script.register("ada"))
        for case in _CASES:
            script.send(case, _call("attempt", case=case))
        script.send("queries", *[_call("look", case=case) for case in ("set of keys", "clock", "heap")], is_query=True)
        script.send("a query changes its row", _call("preview"), is_query=True)
        for how in _EDITS:
            script.send(f"a changed row is {how}", _call("edit", how=how))
        script.send("all steps", _call("spin", turns=_TURNS_MAX))
        script.send("one more step ends the request", _call("spin", turns=_TURNS_MAX + 1), _call("spin", turns=0))
        for is_endless in (False, True):
            script.send("a timer is scheduled", _call("plan", is_endless=is_endless))
            script.step("the timer runs")
    return iter(script.lines)
