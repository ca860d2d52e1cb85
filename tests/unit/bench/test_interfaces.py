"""`bft bench interfaces` compares the same work, sets starts and hops apart, and notices a wrong answer."""

from decimal import Decimal
from random import Random
from unittest.mock import Mock

import msgspec
import pytest

from bft.errors import ConfigurationError
from bft_bench.suites.interfaces import callers
from bft_bench.suites.interfaces.features import OF_SERVICE, OF_STORE, Keys, Rows
from bft_bench.suites.interfaces.measure import measure
from bft_bench.suites.interfaces.table import Cost, Interfaces, markdown, rows_of
from bft_bench.workloads import random_invoice
from tests.unit.bench.known_stores import MACHINE

FEATURES = {feature.name: feature for feature in (*OF_STORE, *OF_SERVICE)}
PAIRS = [(b"k/1", b"a"), (b"k/2", b"b")]
INVOICES = [random_invoice(Random(seed), "north", "bolts") for seed in range(2)]
TOTALS = [invoice.net + invoice.tax for invoice in INVOICES]


def costs(*each_us: float, start_us: float = 0) -> list[Cost]:
    sizes = zip((1, 100, 1000), each_us, strict=False)
    return [Cost(items, int(start_us > 0), used + start_us / items, 0, 0) for items, used in sizes]


def compared():
    return rows_of(
        {
            ("empty", "shell"): [Cost(1, 1, used, 0, 0) for used in (900, 1000, 5000)],
            ("scan", "asyncio"): costs(50, 10, 10),
            ("scan", "shell --json"): costs(50, 15, 30, start_us=1000),
            ("scan", "shell"): costs(50, 1, 20, start_us=1000),
            ("get", "asyncio"): costs(500, 400, 400),
            ("get", "shell"): costs(900, start_us=1000),
        }
    )


def test_ratios_leave_out_the_start_and_compare_within_a_feature():
    assert [(row.hops_us, row.to_best, row.growth) for row in compared()[1:]] == [
        (0, 1, 1),
        (1, 3, 2),
        (1, 2, None),  # 100 items cost only a tenth of the start
        (0, 1, 1),
        (1000, None, None),  # a single item
    ]


def test_a_cost_that_is_mostly_a_start_is_never_the_best():
    found = {
        ("empty", "shell"): [Cost(1, 1, 10_000, 0, 0)],
        ("scan", "asyncio"): costs(50, 10, 10),
        ("scan", "shell"): costs(50, 5, 5, start_us=10_000),
    }
    assert [row.to_best for row in rows_of(found)] == [None, 1, 0.5]


def test_the_table_has_a_column_for_each_size():
    lines = markdown(Interfaces(items=100, machine=MACHINE, rows=compared())).splitlines()
    assert lines[4] == "| scan | shell --json | 1,000 | 1,050 | 25.0 | 31.0 | 31.0 |  |  | 1.0 | 3.00 | 2.00 |"
    assert lines[7] == "| get | shell | 1 | 1,900 |  |  | 1,900 |  |  | 1,000 |  |  |"


@pytest.mark.parametrize(
    ("name", "work", "answer", "wrong_item"),
    [
        ("scan", Keys(b"k/", b"k0", PAIRS, 1), PAIRS, (b"k/2", b"a")),
        ("table", Rows(INVOICES, 1), INVOICES, msgspec.structs.replace(INVOICES[1], is_paid=True)),
        ("call", Rows(INVOICES, 1), TOTALS, Decimal(0)),
        (
            "subscribe",
            Rows(INVOICES, 1),
            [{"number": number, "total": str(total)} for number, total in enumerate(TOTALS)],
            {"number": 1, "total": "0"},
        ),
    ],
)
async def test_a_missing_repeated_or_wrong_item_is_noticed(name, work, answer, wrong_item):
    answers = [answer, answer[:1], [*answer, answer[1]], [answer[0], wrong_item]]
    assert [await FEATURES[name].is_right(Mock(), work, each) for each in answers] == [True, False, False, False]


def test_the_shell_offers_every_feature():
    assert [name for name in FEATURES if not hasattr(callers.Shell, name)] == []


async def test_an_unknown_feature_is_refused_before_anything_starts():
    with pytest.raises(ConfigurationError, match='"scam" for --feature: expected one of get, scan'):
        await measure(["scam"], 2, pytest.fail)
