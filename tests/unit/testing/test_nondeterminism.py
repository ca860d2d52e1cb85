"""The harness notices nondeterminism at the first call, and accepts code that only resembles it."""

import cProfile
import gc
import importlib
import io
import pdb  # noqa: T100
import sys
import textwrap
import traceback
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from bft import ApplicationError
from bft.testing import NotDeterministic, ServiceHarness

SOURCE = """
import collections, copy, dataclasses, enum, functools, hashlib, importlib.resources, itertools, logging, os, platform
import random, re, secrets, socket, subprocess, threading, time, uuid
from datetime import UTC, date, datetime
from pathlib import Path
from time import time as seconds
from bft.service import *

class Row(Record):
    n: int = 0
@dataclasses.dataclass(frozen=True)
class Point:
    name: str
Right = enum.Flag("Right", "READ WRITE")
TOTAL, SQUARES, BASKETS, NESTED, ROW = 0, dict(), dict(), dict(a=([],)), Row()
IDS, TURNS, NUMBERS, SHARED = itertools.count(), itertools.cycle("ab"), (n for n in range(9)), random.Random(1)
@functools.cache
def double(n): return 2 * n
def square(n):
    if n not in SQUARES:
        SQUARES[n] = n * n
    return SQUARES[n]
def basket(name): return BASKETS.setdefault(name, [])
def remember(item, items=[]): items.append(item)
def save(n):
    SQUARES[n] = n
    return n
def counting(ticks=0):
    def tick():
        nonlocal ticks
        ticks += 1
        return ticks
    return tick
tick = counting()

class Shop(Service):
    version = 2
    rows = Table[str, Row]()
    by_n = rows.index(lambda row: {index})
    counter = 0
    def __init__(self):
        self.seen = collections.Counter()
    @functools.cached_property
    def prices(self): return [1]
    def next_id(self):
        self.counter += 1
        return self.counter
    def convert(key, row, version):
        return Row({migration})
    converted = rows.migration(convert, since=2)
    @operation
    def go(self, ctx: Context) -> None:
        self.rows.put(ctx, "a", Row())
        self.later.schedule(ctx, ctx.now)
{body}
    @timer
    def later(self, ctx: Context) -> None:
        {timer}
    @query
    def size(self, ctx: ReadContext) -> int:
        {query}
        return self.rows.count(ctx)
"""
Start = Callable[..., tuple[ServiceHarness, Any]]


@pytest.fixture
def start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Start]:
    def started(body: str = "", *, checks: bool = True, **parts: str) -> tuple[ServiceHarness, Any]:
        parts = dict.fromkeys(["index", "migration", "timer", "query"], "0") | parts
        package = tmp_path / "watched"
        package.mkdir()
        (package / "__init__.py").write_text(SOURCE.format(body=textwrap.indent(body, " " * 8), **parts))
        (package / "lazy.py").write_text("NAMES = []\nNAMES.append(1)")
        (package / "data.txt").write_text("7")
        monkeypatch.syspath_prepend(tmp_path)
        shop = importlib.import_module("watched").Shop
        harness = ServiceHarness(shop(), checks_determinism=checks)
        return harness, harness.service(shop)

    yield started
    sys.modules.pop("watched", None)
    sys.modules.pop("watched.lazy", None)


def finding_of(call: Callable[[], object]) -> NotDeterministic:
    with pytest.raises(ApplicationError) as raised:
        call()
    assert isinstance(raised.value.__cause__, NotDeterministic)
    return raised.value.__cause__


MISTAKES = {
    "datetime.now(UTC)": "`datetime.now()` reads the machine's clock; use `ctx.now`",
    "date.today()": "date.today()",
    "seconds()": "time.time()",
    "time.localtime()": "ctx.now",
    "datetime(2027, 1, 1).timestamp()": "time zone",
    "time.sleep(0)": "@timer",
    "random.randint(0, 1)": "random.randint()",
    "random.Random().choice('ab')": "random.choice()",
    "SHARED.random()": "ctx.offset",
    "secrets.token_hex()": "secrets.token_hex()",
    "uuid.uuid4()": "uuid.uuid4()",
    "os.environ.get('A')": "`os.environ`",
    "os.getpid()": "os.getpid()",
    "platform.node()": "service_options",
    "Path(os.devnull).read_text()": "files",
    "Path('missing').exists()": "files",
    "os.listdir()": "files",
    "open(Path(__file__).parent / 'data.txt', 'w').close()": "files",
    "with socket.socket() as s: s.bind(('127.0.0.1', 0))": "emit an event",
    "threading.Thread().start()": "thread",
    "hash('a')": "`hash()`",
    "id(self)": "`id()`",
    "self.counter += 1": "`self.counter`",
    "self.next_id()": "`self.counter`",
    "self.last = 1": "`self.last`",
    "self.seen['a'] = 1": "`self.seen`",
    "type(self).counter += 1": "`Shop.counter`",
    "global TOTAL; TOTAL += 1": "`TOTAL`",
    "NESTED['a'][0].append(1)": "`NESTED`",
    "ROW.n += 1": "`ROW.n`",
    "next(IDS)": "`IDS`",
    "next(TURNS)": "`TURNS`",
    "next(NUMBERS)": "`NUMBERS`",
    "remember(1)": "`items`",
    "tick()": "`ticks`",
    "save(1)": "`SQUARES`",
    "square(1)": "use `functools.cache`",
    "basket('a').append(1)": "`BASKETS`",
    "try: seconds()\nexcept BaseException: pass": "ctx.now",
    "raise ApplicationError('late', str(seconds()))": "ctx.now",
    "print(); logging.error('a'); seconds()": "ctx.now",
}


@pytest.mark.filterwarnings("ignore:the service reads time zone rules")
@pytest.mark.parametrize("body", MISTAKES)
def test_a_mistake_is_named_and_undone_at_the_first_call_and_again_at_the_second(start: Start, body: str) -> None:
    _, shop = start(body)
    for _attempt in range(2):
        message = str(finding_of(shop.go))
        assert message.startswith("Shop.go is not deterministic: ")
        assert MISTAKES[body] in message
    assert shop.size() == 0


@pytest.mark.parametrize(
    "body",
    [
        "logging.getLogger('shop').error('a', stack_info=True)",
        "from . import lazy; import colorsys",
        "random.Random(ctx.offset).shuffle([1, 2]); SHARED.seed(ctx.client_name); SHARED.random()",
        "double(2), self.prices",
        "(Path(__file__).resolve().parent / 'data.txt').read_text()",
        "(importlib.resources.files(__package__) / 'data.txt').read_text()",
        "datetime.fromtimestamp(ctx.now.timestamp(), tz=UTC).astimezone(UTC).strftime('%Y')",
        "time.strftime('%Y', time.gmtime(0)), datetime.strptime('2027', '%Y')",
        "copy.deepcopy(NESTED)['a'][0].append({Point('a'), repr(Point('b')), Right.READ | Right.WRITE})",
        "uuid.uuid5(uuid.NAMESPACE_DNS, 'a'), hashlib.sha256(b'a'), re.match('a+b', 'a'), 'a'.encode('idna')",
    ],
)
def test_deterministic_code_is_accepted(start: Start, body: str) -> None:
    _, shop = start(body)
    shop.go()
    shop.go()
    assert shop.size() == 1


@pytest.mark.parametrize(
    ("part", "name"), [("index", "go"), ("timer", "later"), ("query", "size"), ("migration", "convert")]
)
@pytest.mark.parametrize("mistake", ["random.randint(0, 1)", "next(IDS)"])
def test_every_kind_of_function_is_watched(start: Start, part: str, name: str, mistake: str) -> None:
    harness, shop = start(**{part: mistake})

    def use_everything() -> None:
        harness.version = 1
        shop.go()
        shop.size()
        harness.version = 2
        harness.wait(1)

    finding = finding_of(use_everything)
    assert str(finding).startswith(f"Shop.{name} ")
    assert traceback.extract_tb(finding.__traceback__)[-1].name == ("<lambda>" if part == "index" else name)


def test_a_test_can_switch_the_check_off(start: Start) -> None:
    _, shop = start("self.counter += seconds()", checks=False)
    shop.go()
    assert shop.size() == 1


def test_a_print_and_a_breakpoint_happen_once(
    start: Start, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    _, shop = start("breakpoint()\nprint('sold' * 2)")
    commands = io.StringIO("list\np seconds() and 'stopped'\ncontinue\n")
    debugger = pdb.Pdb(stdin=commands, stdout=sys.stdout, nosigint=True, readrc=False)
    monkeypatch.setattr(sys, "breakpointhook", debugger.set_trace)
    tracer = sys.gettrace()
    try:
        shop.go()
    finally:
        sys.settrace(tracer)
    output = capsys.readouterr().out
    assert (output.count("soldsold"), output.count("stopped")) == (1, 1)


def test_a_profiler_keeps_running(start: Start) -> None:
    _, shop = start()
    with cProfile.Profile():
        profiler = sys.getprofile()
        shop.go()
        assert sys.getprofile() is profiler


def test_garbage_collection_pauses_only_during_a_call_even_if_it_recurses_too_deeply(start: Start) -> None:
    _, shop = start("import gc; assert not gc.isenabled()\ndef down(): down()\ndown()")
    with pytest.raises(ApplicationError) as raised:
        shop.go()
    assert raised.value.code == "too_deep"
    assert gc.isenabled()
    assert sys.getprofile() is None
