"""A listing converts rows without the service's code where it can, and still shows what the service would read."""

import json
from datetime import date
from decimal import Decimal
from typing import Annotated, Any

import pytest
from msgspec.structs import replace

from bft.client.typed.tables import encode_query
from bft.protocol.rules.limits import PAGE_ROW_BYTES_MAX
from bft.protocol.rules.versions import NEWEST, RULES
from bft.protocol.values.table_calls import PAGE
from bft.service import Context, Record, Service, Table, operation, places, since
from bft.testing.harness import set_version
from tests.helpers.execution.transcript import Transcript

DECODING = max(version for version, rules in RULES.items() if not rules.lists_stored_rows)
Widened = Annotated[Decimal, places(3), since(2, before=places(0))]


class Part(Record, tag="part"):
    price: Widened
    note: Annotated[str, since(2)] = "none"


class Labour(Record, tag="labour"):
    hours: int


class Job(Record):
    day: date
    first: Annotated[Widened, since(2)] = Decimal(1)
    items: list[Part | Labour | None] = []  # noqa: RUF012 - msgspec copies an empty default
    spare: dict[str, tuple[int, Part]] = {}  # noqa: RUF012
    tags: Annotated[list[str], since(2)] = []  # noqa: RUF012


class Shouted(Record):
    text: str

    def __post_init__(self) -> None:
        self.text = self.text.upper()


class Unmarked(Record):
    """A later release has dropped the mark `since` from `note`."""

    number: int
    note: str = "x" * 70


def _doubled(key: int, row: Labour, _version: int) -> Labour:
    return replace(row, hours=2 * row.hours // key)  # fails for the key 0


class Workshop(Service):
    version = 2
    jobs = Table[int, Job]()
    prices = Table[date, Widened | None]()
    days = Table[tuple[str, int], list[date]]()
    shouts = Table[int, Shouted]()
    unmarked = Table[int, list[Unmarked]]()
    times = Table[int, Labour]()
    doubling = times.migration(_doubled, since=2)
    failing = Table[int, Labour]()
    failure = failing.migration(_doubled, since=2)

    @operation
    def fill(self, ctx: Context, key: int) -> None:
        day = date(2027, 1, key)
        part = Part(Decimal(-key))
        self.jobs.put(ctx, key, Job(day, items=[part, Labour(key), None], spare={"a": (1, part)}))
        self.prices.put(ctx, day, None if key == 2 else Decimal(0))
        self.days.put(ctx, ("a/b", key), [day])
        ctx.store.put(b"shouts/%020d" % key, b'{"text":"as an earlier release stored it"}')
        self.unmarked.put(ctx, key, [])
        self.times.put(ctx, key, Labour(4))
        self.failing.put(ctx, key - 1, Labour(4))

    @operation
    def fill_as_before(self, ctx: Context, rows: int) -> None:
        for key in range(rows):
            ctx.store.put(b"unmarked/%020d" % key, b"[%s]" % b",".join([b'{"number":1}'] * 200))


def opened(version: int) -> Transcript:
    script = Transcript(Workshop(), version)
    script.step("", *map(script.register, ("admin", "north/admin", "ada")))
    script.step("", *script.policy(("access-control",), ("role", "r"), ("read-table", "r", "*"), ("grant", "ada", "r")))
    return script


def page_of(script: Transcript, table: str) -> bytes:
    return script.state.reads.query(encode_query(PAGE, table=table), client=b"", client_name="ada")[1:]


def listings(version: int, table: str) -> list[Any]:
    """List a table in the first version, right after the upgrade, with a new row, and after the migrations."""
    script = opened(version)
    script.send("", Workshop.fill.encode(1), Workshop.fill.encode(2))
    pages = [page_of(script, table)]
    set_version(script.state, 2)
    pages.append(page_of(script, table))
    script.send("", Workshop.fill.encode(3))
    while not all(report.is_complete for report in script.state.reads.migrations()):
        script.step("")
    pages.append(page_of(script, table))
    assert [len(json.loads(page)["items"]) for page in pages] == [2, 2, 3]
    return pages


@pytest.mark.parametrize("table", Workshop._tables)
def test_a_listing_has_the_bytes_that_decoding_and_encoding_each_row_would_give(table: str):
    assert listings(NEWEST, table) == listings(DECODING, table)


def test_a_listing_decodes_no_row_whose_type_has_only_grown(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(Workshop.jobs.rows, "read", None)
    first = json.loads(listings(NEWEST, "jobs")[-1])["items"][0]
    assert first["row"]["first"] == "1.000"
    assert first["row"]["spare"] == {"a": [1, {"type": "part", "price": "-1.000", "note": "none"}]}


def test_a_page_ends_early_if_new_defaults_make_its_rows_grow():
    script = opened(NEWEST)
    script.send("", Workshop.fill_as_before.encode(100))
    set_version(script.state, 2)
    page = page_of(script, "unmarked")
    assert len(page) < 1.1 * PAGE_ROW_BYTES_MAX
    assert json.loads(page)["cursor"] is not None
    assert json.loads(page)["items"][-1]["row"][0] == {"number": 1, "note": "x" * 70}
