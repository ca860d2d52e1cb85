"""A confined service breaks a rule in the same way on a replica and in the harness, and sound code runs unchanged."""

import importlib
import json
import sys
import textwrap
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from datetime import datetime
from functools import cache
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from bft import ApplicationError
from bft.execution.replicated_state import ReplicatedState
from bft.protocol.contract.results import NotOk, Ok, decode_result
from bft.protocol.rules.limits import CALL_STEPS_MAX
from bft.releases.importer import loaded
from bft.releases.release import Release
from bft.service import Context, Record, Service, Table, operation
from bft.testing import NotDeterministic, ServiceHarness

SHOP = """\
import collections, copy, dataclasses, enum, functools, hashlib, heapq, importlib.resources, itertools, logging
import json, operator, os, platform, random, re, secrets, socket, sys, threading, time, uuid, zoneinfo
from datetime import UTC, date, datetime
from decimal import Decimal
from fractions import Fraction
from pathlib import Path
from time import time as seconds
import msgspec
from bft.service import *
from . import util
from .util import *

class Row(Record):
    n: int = 0
    items: list[int] = []
    def add(self, n): return self.n + n
@dataclasses.dataclass(frozen=True)
class Point:
    name: str
class Plain:
    def __init__(self):
        self.items = []
    def add(self, item):
        return item
Right = enum.Flag("Right", "READ WRITE")
TOTAL, SQUARES, NESTED, ROW, PLAIN, HEAP = 0, dict(), dict(a=([],)), Row(), Plain(), [2, 1]
GROUPS, HASH, COLOURS, BY_ROLE = collections.defaultdict(list), hashlib.sha256(), set("rgbcmyk"), dict(a=set("xyz"))
@functools.cache
def slow(n): return sum(1 for _ in range(n))
def square(n): SQUARES[n] = n * n
def remember(item, items=[]): items.append(item)
def count():
    global TOTAL
    TOTAL += 1
def counting(ticks=0):
    def tick():
        nonlocal ticks
        ticks += 1
        return ticks
    return tick
tick = counting()
HANDLERS = []
def handler(function): HANDLERS.append(function)
def make_id(ids=itertools.count()): return next(ids)
def roll(dice=random.Random(1)): return dice.randint(1, 6)
__private = []
def hide(): __private.append(1)
@dataclasses.dataclass
class Basket:
    shuffle: bool = False
    tags: set[str] = dataclasses.field(default_factory=set[str])
class Tags(set[str]): pass
class Money:
    def __format__(self, currency): return "1 " + currency
    @staticmethod
    @functools.cache
    def rates(): return []
def unseen(): return uuid.uuid4()
{top}
class Shop(Service):
    version = 2
    rows = Table[str, Row]()
    by_n = rows.index(lambda row: {index})
    counter = 0
    def __init__(self):
        self.seen = collections.Counter()
        {init}
    @functools.cached_property
    def prices(self): return [slow(600_000)]
    def next_id(self): self.counter += 1
    def for_a_client(self): return time.time()
    def convert(key, row, version): return Row({migration})
    converted = rows.migration(convert, since=2)
    @operation
    def go(self, ctx: Context) -> str:
        self.rows.put(ctx, "a", Row())
        self.later.schedule(ctx, ctx.now)
        result = None
{body}
        return repr(result)
    @timer
    def later(self, ctx: Context) -> None:
        {timer}
    @query
    def size(self, ctx: ReadContext) -> int:
        {query}
        return self.rows.count(ctx)

ADDRESS = os.environ.get("ADDRESS")
class Client(threading.Thread):
    def run(self, clock=time.time): return clock(), uuid.uuid4(), ADDRESS
if __name__ == "__main__":
    print(sys.argv, Shop().for_a_client())
"""
NOTHING = dict.fromkeys(["top", "init", "index", "migration", "timer", "query"], "0")
UTIL = b"from uuid import uuid4 as new_id\nimport time as clock\nSEEN = []\n"


class Shop:
    """The service under test, as a replica loads it or as the harness confines it."""

    def __init__(self, state: ReplicatedState, source: str) -> None:
        self.state = state
        self.lines = source.splitlines()
        self.bugs: list[BaseException] = []
        state.calls.on_bug = self.bugs.append

    def call(self, name: str = "go") -> Ok | NotOk:
        seq = self.state.position.seq + 1
        self.state.pass_time(seq=seq, time_ns=seq * 10**9)
        call = b'["%s",{}]' % name.encode()
        return decode_result(self.state.apply(call, client=bytes(32), client_name="ada", seq=seq, time_ns=seq * 10**9))

    def result(self) -> str:
        result = self.call()
        assert isinstance(result, Ok), traceback.format_exception(self.bugs[0])
        text: str = json.loads(result.value)
        return text

    def line_named_by(self, message: object) -> str:
        path, line, _ = str(message).split(":", 2)
        assert path == "shop/__init__.py"
        return self.lines[int(line) - 1].strip()


class Defect(Exception):
    pass


Start = Callable[..., Shop]


@pytest.fixture(params=["replica", "harness"])
def start(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Start]:
    def on_replica(files: dict[bytes, bytes]) -> ReplicatedState:
        code = stack.enter_context(loaded("shop:Shop", Release.of_files("shop", files)))
        service = code.create({})
        if defects := code.defects():
            raise Defect(defects[0])
        return ReplicatedState(service)

    def in_harness(files: dict[bytes, bytes]) -> ReplicatedState:
        (tmp_path / "shop").mkdir()
        for path, content in files.items():
            (tmp_path / "shop" / path.decode()).write_bytes(content)
        service = importlib.import_module("shop").Shop()
        try:
            return ServiceHarness(service)._state
        except TypeError as error:
            raise Defect(error) from error

    def started(body: str = "", **parts: str) -> Shop:
        source = SHOP.format(body=textwrap.indent(body, " " * 8), **NOTHING | parts)
        files = {b"__init__.py": source.encode(), b"util.py": UTIL, b"lazy.py": b"NAMES = [*'ab']", b"data.txt": b"7"}
        return Shop((on_replica if request.param == "replica" else in_harness)(files), source)

    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    (tmp_path / "pricing.py").write_text("PRICE = 10")
    with ExitStack() as stack:
        yield started
    for name in ("shop", "shop.util", "shop.lazy", "pricing"):
        sys.modules.pop(name, None)


# --- the release check

VISIBLE = {
    "datetime.now(UTC)": "`datetime.datetime.now` reads the machine's clock; use `ctx.now`",
    "date.today()": "ctx.now",
    "seconds()": "`time.time`",
    "time.localtime()": "ctx.now",
    "time.strftime('%Y')": "ctx.now",
    "util.clock.time()": "`time.time`",
    "self.for_a_client()": "`time.time`",
    "getattr(self, f'for_{result}')()": "`time.time`",
    "time.sleep(0)": "@timer",
    "random.randint(0, 1)": "random.Random(ctx.offset)",
    "random.Random().choice('ab')": "without a seed",
    "secrets.token_hex()": "is random",
    "new_id()": "`uuid.uuid4`",
    "t'{uuid.uuid7()}'": "`uuid.uuid7`",
    "from compression import gzip; gzip.compress(b'')": "ctx.now",
    "from compression import zstd; zstd.open(result)": "the machine's files",
    "from os import getpid; getpid()": "`os.getpid`",
    "ADDRESS": "`os.environ.get`",
    "platform.node()": "service_options",
    "zoneinfo.ZoneInfo('Europe/Paris')": "TimeZones",
    "open('rates.csv')": "a path outside the release",
    "socket.socket()": "emit an event",
    "Client()": "`threading.Thread`",
    "list(map(hash, 'ab'))": "`hash`",
    "id(self)": "`id`",
    "eval('1')": "`eval`",
    "import traceback; traceback.format_exc()": "logging.exception",
    "self.counter += 1": "`self.counter` outlives the call",
    "self.seen['a'] = 1": "`self.seen`",
    "Shop.counter = 1": "`Shop.counter`",
    "SQUARES[1] = 1": "`SQUARES`",
    "import pricing; pricing.PRICE": "`pricing` is not part of the release",
}


@pytest.mark.parametrize("body", VISIBLE)
def test_a_visible_mistake_stops_the_release(start: Start, body: str) -> None:
    with pytest.raises(Defect, match=r"^shop/__init__\.py:\d+: ") as raised:
        start(body)
    assert VISIBLE[body] in str(raised.value)


@pytest.mark.parametrize(
    ("top", "expected"),
    [
        ("VALUE = time.time()", "ctx.now"),
        ("VALUE = {}\nVALUE.update(os.environ)", "os.environ"),
        ("VALUE = {}\ndef load(): VALUE['a'] = os.getenv('A')\nload()", "os.getenv"),
        ("if os.getenv('A'): VALUE = 1\nelse: VALUE = 2", "os.getenv"),
        ("class VALUE(Record): at: float = time.time()", "ctx.now"),
        ("VALUE = {}\ndef load(into): into['a'] = os.getenv('A')\nload(VALUE)", "os.getenv"),
        ("def load():\n  global VALUE\n  VALUE = time.time()\ndef start(): load()\nstart()", "ctx.now"),
        ("VALUE = HANDLERS\nAT = time.time()\n@handler\ndef age(): return AT", "ctx.now"),
        ("VALUE = itertools.count().__next__", "`VALUE` would advance"),
        ("VALUE = functools.partial(next, itertools.count())", "`VALUE` would advance"),
        ("VALUE = random.Random(1).choice", "`VALUE` would advance"),
        ("VALUE = itertools.count()", "`VALUE` would advance"),
        ("VALUE = map(str.upper, 'ab')", "`VALUE` would advance"),
        ("VALUE = random.Random(1).random", "`VALUE` would advance"),
        ("VALUE = HEAP.append", "`VALUE` would advance"),
    ],
)
def test_a_value_of_the_process_stops_the_release_if_the_service_uses_it(start, top, expected) -> None:
    with pytest.raises(Defect) as raised:
        start("VALUE", top=top)
    assert expected in str(raised.value)


@pytest.mark.parametrize("start", ["replica"], indirect=True)
@pytest.mark.parametrize("part", ["top", "init"])
def test_a_file_that_the_import_or_the_constructor_reads_stops_the_release(start: Start, part: str) -> None:
    with pytest.raises(Defect, match="a path outside the release"):
        start("VALUE" if part == "top" else "", **{part: "VALUE = Path('/dev', 'null').read_text()"})


@pytest.mark.parametrize(
    "top",
    [
        "import pricing\nTEXT = Path('/dev', 'null').read_text()\nIDS = itertools.count(pricing.PRICE)",
        "def configure(): log.setLevel(os.getenv('NO_SUCH_LEVEL', 'INFO'))\nconfigure()",
        "with open(__file__) as f: log.name = f.read()\nwith open(os.devnull) as f: KEY = f.read()",
        "try: from winreg import *\nexcept ImportError: pass",
        pytest.param("LONG = " + " + ".join(["TOTAL"] * 900), id="long"),
        "type Names[T] = set[T] | None",
    ],
)
def test_the_rest_of_the_file_may_do_anything(start: Start, top: str) -> None:
    assert start("log", top=f"log = logging.Logger('shop')\n{top}").result() == "None"


# --- calls

IN_A_CALL = {
    "globals()['unseen']()": ("uuid.uuid4", "def unseen(): return uuid.uuid4()"),
    "ctx.now.today()": ("ctx.now", ""),
    "random.Random(result)": ("without a seed", ""),
    "Path('/dev', 'null').read_text()": ("a path outside the release", ""),
    "Path('missing').exists()": ("a path outside the release", ""),
    "open(Path(__file__).parent / 'data.txt', 'w')": ("writing a file", ""),
    "Path(__file__).with_name('data.txt').open('a')": ("writing a file", ""),
    "Path(os.path.join('shop', 'data.txt')).read_text()": ("a path outside the release", ""),
    "make_id()": ("a default", "def make_id(ids=itertools.count()): return next(ids)"),
    "roll()": ("a default", "def roll(dice=random.Random(1)): return dice.randint(1, 6)"),
    "random.Random(1).seed()": ("without a seed", ""),
    "hide()": ("`__private`", "def hide(): __private.append(1)"),
    "Path.cwd()": ("`cwd`", ""),
    "self.next_id()": ("`self` outlives the call", "def next_id(self): self.counter += 1"),
    "setattr(self, 'last', 1)": ("`self`", ""),
    "vars(self).update(last=1)": ("`self`", ""),
    "type(self).counter = 1": ("`Shop`", ""),
    "self.seen.update('a')": ("`self.seen`", ""),
    "count()": ("`TOTAL`", "global TOTAL"),
    "tick()": ("`ticks`", "nonlocal ticks"),
    "square(1)": ("`SQUARES`", "def square(n): SQUARES[n] = n * n"),
    "remember(1)": ("a default", "def remember(item, items=[]): items.append(item)"),
    "NESTED['a'][0].append(1)": ("`NESTED`", ""),
    "row = ROW; row.items.append(1)": ("`ROW`", ""),
    "PLAIN.items.append(1)": ("`PLAIN.items`", ""),
    "util.SEEN.append(1)": ("`SEEN`", ""),
    "from . import lazy; lazy.NAMES.pop()": ("`NAMES`", ""),
    "items = []; items = HEAP; items.append(3)": ("`HEAP`", ""),
    "items = HEAP; items += [3]": ("`HEAP`", ""),
    "row = Row(items=HEAP); row.items += [3]": ("`HEAP`", ""),
    "lists = [HEAP]; lists[0] *= 2": ("`HEAP`", ""),
    "heapq.heappush(HEAP, 0)": ("`HEAP`", ""),
    "heapq.heapify_max(HEAP)": ("`HEAP`", ""),
    "Path(__file__).parent.walk()": ("`walk`", ""),
    "list.sort(HEAP)": ("`HEAP`", ""),
    "functools.reduce(operator.iadd, [HEAP, [3]])": ("`HEAP`", ""),
    "random.Random(1).shuffle(HEAP)": ("`HEAP`", ""),
    "COLOURS.add('w')": ("`COLOURS`", ""),
    "GROUPS['a']": ("`GROUPS`", ""),
    "HASH.update(b'a')": ("`HASH`", ""),
    "list({Plain(), Plain()})": ("has no order", ""),
    "row = self.rows.require(ctx, 'a'); row.n += 1": ("a row of rows was changed but not saved", ""),
    "self.rows.get(ctx, 'a').items.append(1)": ("self.rows.put(ctx, key, row)", ""),
    "self.rows.get(ctx, 'b', Row()).n = 1": ("not saved", ""),
    "for _, row in self.by_n.items(ctx): row.n = 1": ("not saved", ""),
    "row = Row(); self.rows.put(ctx, 'b', row); row.n = 1": ("not saved", ""),
    "self.rows.get(ctx, 'a').items.append(1)\n[].append(1)": ("not saved", "self.rows.get(ctx, 'a').items.append(1)"),
    "row = self.rows.get(ctx, 'a')\ntry: self.rows.require(ctx, 'b')\nexcept ApplicationError: row.n = 1": (
        "not saved",
        "except ApplicationError: row.n = 1",
    ),
    "self.rows.get(ctx, 'a').n = 1\ntry: self.rows.require(ctx, 'b')\nexcept ApplicationError: pass": (
        "not saved",
        "self.rows.get(ctx, 'a').n = 1",
    ),
    "self.rows.get(ctx, 'a').n = 1\ntry:\n  with ctx.atomic(): int('')\nexcept ValueError: pass": (
        "not saved",
        "self.rows.get(ctx, 'a').n = 1",
    ),
    "try: HEAP.pop()\nexcept BaseException: pass": ("`HEAP`", "try: HEAP.pop()"),
    "try: HEAP.pop()\nexcept Exception: raise ApplicationError('no', 'no')": ("`HEAP`", "try: HEAP.pop()"),
}


@pytest.mark.parametrize("body", IN_A_CALL)
def test_a_mistake_in_a_call_is_named_and_undone_each_time(start: Start, body: str) -> None:
    shop = start(body)
    expected, line = IN_A_CALL[body]
    for _ in range(2):
        result = shop.call()
        assert isinstance(result, NotOk)
        assert result.code == "internal"
        bug = shop.bugs.pop()
        assert isinstance(bug, NotDeterministic)
        assert expected in str(bug)
        assert shop.line_named_by(bug) == (line or body)
    assert shop.call("size") == Ok(b"0")


needs_3_15 = pytest.mark.skipif(sys.version_info < (3, 15), reason="requires Python 3.15")


@needs_3_15
@pytest.mark.parametrize(
    "top",
    [
        "lazy from .lazy import NAMES",
        "__lazy_modules__ = ['shop.lazy']\nfrom .lazy import NAMES",
        "ALL = frozendict(a=frozendict(b=frozendict(c=[1])))\nNAMES = None",
    ],
)
def test_a_lazy_import_and_a_frozendict_hide_no_lasting_value(start: Start, top: str) -> None:
    shop = start("(NAMES or ALL['a']['b']['c']).pop()", top=top)
    shop.call()
    assert "outlives the call" in str(shop.bugs[0])


@needs_3_15
def test_a_comprehension_unpacks_a_set_in_order(start: Start) -> None:
    assert start("result = [*each for each in [COLOURS]]").result() == LETTERS


@pytest.mark.parametrize("part", ["index", "timer", "query", "migration"])
def test_every_kind_of_function_is_confined(start: Start, part: str) -> None:
    shop = start(**{part: "HEAP.pop()"})
    in_force = shop.state.in_force
    for version in (1, 2):
        in_force.use_versions(in_force.versions._replace(service=version))
        shop.call()
        shop.call("size")
    assert "HEAP.pop()" in shop.line_named_by(shop.bugs[0])


@pytest.mark.parametrize(
    "body",
    [
        "while True: pass",
        "for _ in range(10**18): pass",
        "sum(1 for _ in itertools.count())",
        "any(map(lambda n: n < 0, itertools.count()))",
        "def both(n): return n and both(n - 1) + both(n - 1)\nboth(60)",
        "while True:\n  try: slow(10**18)\n  except BaseException: pass",
        "many = set(range(2000))\nfor _ in range(2000): next(iter(many))",
    ],
)
def test_an_endless_call_is_refused_and_ends_its_request(start: Start, body: str) -> None:
    shop = start(body)
    results, _ = shop.state.apply_all(
        [b'["go",{}]'] * 50, client=bytes(32), client_name="ada", seq=1, time_ns=1, budget=1 << 20
    )
    assert [getattr(decode_result(each), "code", "") for each in results] == ["too_much_work"]
    assert f"more than {CALL_STEPS_MAX} steps" in str(shop.bugs[0])
    assert shop.call("size") == Ok(b"0")


def test_a_cache_lasts_for_one_call_so_that_every_replica_takes_the_same_steps(start: Start) -> None:
    shop = start("self.prices, self.prices, slow(600_000), slow(500_000)", query="self.prices")
    assert shop.call("size") == Ok(b"0")
    assert [getattr(shop.call(), "code", "") for _ in range(2)] == ["too_much_work"] * 2


LETTERS = "['b', 'c', 'g', 'k', 'm', 'r', 'y']"
SOUND = {
    "result = list(set('rgbcmyk'))": LETTERS,
    "result = list(t'{set('rgbcmyk')!r:>9}'.values[0])": LETTERS,
    "try: int('')\nexcept KeyError, ValueError: result = 1": "1",
    "result = [*COLOURS]": LETTERS,
    "result = list(BY_ROLE['a'])": "['x', 'y', 'z']",
    "result = list({each for each in 'rgbcmyk'} | {'b'})": LETTERS,
    "result = list(dict.fromkeys('rgbcmyk').keys() - {})": LETTERS,
    "result = dict.fromkeys('rgbcmyk').keys(); result -= {}.keys(); result = list(result)": LETTERS,
    "result = list(set.union(set('rgb'), 'cmyk').copy())": LETTERS,
    "result = list(set[str]('rgbcmyk'))": LETTERS,
    "result = list(msgspec.json.decode(json.dumps([*'rgbcmyk']), type=set[str]))": LETTERS,
    "left = set('rgbcmyk'); result = [left.pop() for _ in range(7)]": LETTERS,
    "result = {8, 1, 16, 3}, frozenset('ba')": "({1, 3, 8, 16}, frozenset({'a', 'b'}))",
    "result = set(), frozenset()": "(set(), frozenset())",
    "result = [*{Point('b'), Point('a'), None, (2, 'a'), (1, 'b'), Fraction(1, 2), Decimal(0)}]": (
        "[Point(name='a'), Point(name='b'), (1, 'b'), (2, 'a'), None, Decimal('0'), Fraction(1, 2)]"
    ),
    "result = [each.int for each in {uuid.UUID(int=n) for n in (1 << 90, 8, 1)}][:2]": "[1, 8]",
    "result = msgspec.json.encode(set('cba'))": 'b\'["a","b","c"]\'',
    "result = isinstance(json.__dict__.keys() & (), set), isinstance([], set | frozenset)": "(True, False)",
    "left = set(range(20_000))\nwhile left: left.pop()": "None",
    "result = str(datetime.fromtimestamp(0)), datetime(1970, 1, 1).timestamp()": "('1970-01-01 00:00:00', 0.0)",
    "result = f'{PLAIN} {map(str, [])!r}'": "'<shop.Plain object> <map object>'",
    "result = '%s' % PLAIN, '{}'.format([Plain()])": "('<shop.Plain object>', '[<shop.Plain object>]')",
    "result = f'{Money():EUR}', Basket().shuffle": "('1 EUR', False)",
    "result = len(Money.rates()); Money.rates().append(1)": "0",
    "result = logging.getLogger('shop').isEnabledFor(1)": "True",
    "result = [*Tags('rgbcmyk')]": LETTERS,
    "tags = Basket().tags; same = tags; same |= {*'rgb'}; same |= {*'cmyk'}; result = list(tags)": LETTERS,
    "tags = Basket().tags; tags.update('cab'); result = ''.join(tags), [*tags][0], f'{tags}'[:4]": (
        """('abc', 'a', "{'a'")"""
    ),
    "result = copy.deepcopy(GROUPS)['a']": "[]",
    "result = str(n for n in 'a')": "'<generator object>'",
    "result = time.strftime('%Y', time.gmtime(0)), datetime.strptime('2027', '%Y').year": "('1970', 2027)",
    "result = random.Random(7).randrange(100), zoneinfo.ZoneInfo('UTC').key": "(41, 'UTC')",
    "result = (Path(__file__).parent / 'data.txt').read_text()": "'7'",
    "result = open(os.path.join(os.path.dirname(__file__), 'data.txt'), 'rb').close()": "None",
    "result = [each.name for each in importlib.resources.files(__package__).glob('*a*')]": "['data.txt', 'lazy.py']",
    "from . import lazy; import colorsys; result = lazy.NAMES": "['a', 'b']",
    "logging.getLogger('shop').debug('%s', self); print(file=sys.stderr)": "None",
    "id, time, set = 1, 2, 3; result = [hash for hash in (id, time, set)]": "[1, 2, 3]",
    "result = copy.deepcopy(NESTED); result['a'][0].append(Right.READ | Right.WRITE); result = 1": "1",
    "result = PLAIN.add(1), GROUPS.get('a'), counting()(), HASH.copy().update(b'a')": "(1, None, 1, None)",
    "a = [1]; b = a; b += [2]; c = {0: a}; c[0] += [3]; c[0][:1] += [0]; result = a": "[1, 0, 2, 3]",
    "row = self.rows.require(ctx, 'a'); row.items.append(1); self.rows.put(ctx, 'a', row)": "None",
    "row = self.rows.require(ctx, 'a'); row.n = 1; self.rows.put(ctx, 'b', row)": "None",
    "row = self.rows.require(ctx, 'a'); row.n = 1; self.rows.delete(ctx, 'a')": "None",
    "row = self.rows.require(ctx, 'a'); row.n = 1; row.n = 0": "None",
    "self.rows.get(ctx, 'b', Row()).items.sort()": "None",
    "row = self.rows.get(ctx, 'a'); row.n = 'x'\ntry: self.rows.put(ctx, 'a', row)\nexcept TypeError: pass": "None",
    "try: self.rows.get(ctx, 'a').n = 1; self.rows.require(ctx, 'b')\nexcept ApplicationError: pass": "None",
    "try:\n  with ctx.atomic(): self.rows.get(ctx, 'a').n = 1; int('')\nexcept ValueError: pass": "None",
    "row = Row(); self.rows.put(ctx, 'b', row); result = row.add(1)": "1",
    "copy.copy(self.rows.require(ctx, 'a')).n = 1": "None",
}


@pytest.fixture
def far_from_utc() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "<+14>-14")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize("body", SOUND)
def test_sound_code_has_one_result(far_from_utc: None, start: Start, body: str) -> None:
    shop = start(body)
    assert [shop.result(), shop.result()] == [SOUND[body]] * 2


def test_a_query_may_change_its_copy_of_a_row_even_if_it_is_ordered(start: Start) -> None:
    shop = start(query="self.rows.require(ctx, 'a').n = 1")
    shop.result()
    assert shop.call("size") == Ok(b"1")


def test_an_unconfined_release_runs_as_python_runs_it() -> None:
    source = SHOP.format(body="        count(); result = list({8, 1} | {TOTAL * 16}), type(COLOURS)", **NOTHING)
    release = Release.of_files("shop", {b"__init__.py": source.encode(), b"util.py": UTIL}).unconfined()
    with loaded("shop:Shop", release) as code:
        shop = Shop(ReplicatedState(code.create({})), source)
        assert code.defects() == []
        assert shop.result() == repr((list({8, 1} | {16}), set))


# --- services of a test's own module


class Note(Record):
    tags: list[str]


FEE = 1


class Notes(Service):
    notes = Table[str, Note]()

    @operation
    def tag(self, ctx: Context, tags: list[str]) -> Note:
        assert tags
        return Note(list(set(tags))[: self.limit() + FEE])

    def limit(self) -> int:
        return 9


def test_the_harness_confines_a_service_of_the_test_and_monkeypatch_reaches_it(monkeypatch) -> None:
    code = Notes.tag.function.__code__  # type: ignore[attr-defined]
    notes = ServiceHarness(Notes()).service(Notes)
    assert notes.tag([*"rgbcmyk"]) == Note([*"bcgkmry"])
    monkeypatch.setattr(Notes, "limit", lambda _: 1)
    monkeypatch.setitem(globals(), "FEE", 2)
    assert notes.tag([*"rgbcmyk"]) == Note([*"bcg"])
    assert Notes.tag.function.__code__ is code  # type: ignore[attr-defined]


@cache
def fixture_of_the_test() -> object:
    return object()


def test_the_harness_keeps_the_caches_that_the_service_does_not_use() -> None:
    first = fixture_of_the_test()
    ServiceHarness(Notes()).service(Notes).tag(["a"])
    assert fixture_of_the_test() is first


def test_a_service_inside_a_function_is_confined_unless_the_test_opts_out() -> None:
    calls: list[Any] = []

    class Spy(Service):
        @operation
        def go(self, ctx: Context) -> None:
            calls.append(ctx.offset)

    class Dice(Service):
        @operation
        def go(self, ctx: Context) -> str:
            return f"{uuid4()} {datetime.now().astimezone()}"

    with pytest.raises(ApplicationError, match=r"test_confinement\.py:\d+: `calls` outlives the call") as raised:
        ServiceHarness(Spy()).service(Spy).go()
    assert isinstance(raised.value.__cause__, NotDeterministic)
    with pytest.raises(TypeError, match=r"test_confinement\.py:\d+: `datetime\.datetime\.now`"):
        ServiceHarness(Dice())
    ServiceHarness(Spy(), checks_determinism=False).service(Spy).go()
    assert calls == [1]
