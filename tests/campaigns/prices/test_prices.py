"""Prices bound the time of a request. Function calls are a proxy for time here, because they are reproducible.

A request is underpriced if it makes too many function calls per unit charged, relative to a reference request.
"""

import cProfile
import random
from collections.abc import Callable
from unittest.mock import patch

import pytest
from msgpack import packb

from bft import kv
from bft.kv import Opcode
from bft.protocol.contract.canonical import dumps_in_order
from bft.protocol.contract.results import Ok, decode_result
from bft.protocol.rules.limits import EVENTS_WITH_PREVIOUS_MAX, OPERATION_WORK_MAX
from bft.protocol.rules.versions import NEWEST, RULES
from tests.campaigns.prices.measure import CLIENT, Replica, reference
from tests.campaigns.prices.plans import Choices, Scene
from tests.campaigns.prices.run import GENERATORS, RATIO_MAX, SHARES, main
from tests.campaigns.prices.typed import Bulk


def calls(action: Callable[[], object]) -> float:
    with cProfile.Profile() as profile:
        action()
    return sum([function.callcount for function in profile.getstats()])


def ratio_of(scene: Scene, version: int) -> float:
    return Replica(scene, version).measure(calls).per_unit / Replica(reference(), version).measure(calls).per_unit


def test_empty_historical_pages_are_not_underpriced():
    scene = reference()
    pages = [[[], [[Opcode.RANGE, b"hz", b"i", 1, 5]] * 80, []]] * 127
    scene.request = [packb([Opcode.TXN, [], [[Opcode.TXN]] * 127, [], pages])]
    assert ratio_of(scene, NEWEST) <= RATIO_MAX


def test_events_with_previous_entries_are_not_underpriced():
    """`make prices` found that such a page took 1.7 times as long as the reference."""
    writes = [kv.encode_put(b"key", b"%d" % number) for number in range(300)]
    pages = [[kv.encode_events(1, b"key", b"kez", previous=previous)] for previous in (False, True)]
    without, with_previous = [Replica(Scene(kv.KeyValue(), writes, page), NEWEST).measure(calls) for page in pages]
    assert with_previous.per_unit <= without.per_unit


def with_large_revisions(writes: list[bytes]) -> Replica:
    """Execute `writes` with a higher work limit.

    A history may still contain revisions from version 1 of execution, whose lower prices allowed such large ones.
    """
    with patch("bft.execution.request_budget.OPERATION_WORK_MAX", 10 * OPERATION_WORK_MAX):
        return Replica(Scene(kv.KeyValue(), writes, []), NEWEST)


def watch_a_large_deletion(*, long_values: int, short_values: int) -> tuple[list[kv.Event], int]:
    """Delete a range next to another tenant's long keys, and read its events.

    Returns the events, and the work of reading them in units of cost.
    """
    writes = [kv.encode_put((b"z%05d" % number).ljust(3900, b"."), b"") for number in range(1500)]
    writes += [kv.encode_put(b"k%05d" % (number * 7919 % long_values), bytes(449)) for number in range(long_values)]
    writes += [kv.encode_put(b"ks%04d" % number, b"") for number in range(short_values)]
    writes.append(kv.encode_txn([], [kv.DeleteRange(b"k", b"l")]))
    return read_events(with_large_revisions(writes), len(writes) + 1)


def read_events(replica: Replica, since: int) -> tuple[list[kv.Event], int]:
    """Return one page of events with their previous entries, and the work of reading it in units of cost."""
    results, work = replica.execute([kv.encode_events(since, b"k", b"l", previous=True)], is_query=True)
    result = decode_result(results[0])
    assert isinstance(result, Ok)
    page = kv.decode_events(result.value)
    assert isinstance(page, kv.Events)
    return list(page.events), work


def test_the_events_of_a_huge_revision_are_independent_of_the_page_start():
    """A watch waits until f + 1 replicas report the same events, and it may have asked them for different pages."""
    writes = [kv.encode_put(b"k%05d" % number, b"") for number in range(5400)]
    replica = with_large_revisions([*writes, kv.encode_txn([], [kv.DeleteRange(b"k", b"l")])])
    revision = len(writes) + 2
    answers = [
        [event for event in read_events(replica, since)[0] if event.revision == revision]
        for since in (revision, revision - 7)
    ]
    assert len(answers[0]) > 5000
    assert answers[0] == answers[1]


def test_reading_a_huge_revision_stays_well_within_the_work_limit():
    """A revision is never split, so a watch could not get past one whose events need too much work.

    With all of its previous entries, this one needed 86% of the limit, and more in a taller tree.
    """
    events, work = watch_a_large_deletion(long_values=2400, short_values=2500)
    assert len(events) == 4900
    assert work * RULES[NEWEST].prices.work_per_cost_unit < 0.55 * OPERATION_WORK_MAX


def test_the_largest_revision_with_previous_entries_stays_well_within_the_work_limit():
    most = EVENTS_WITH_PREVIOUS_MAX
    events, work = watch_a_large_deletion(long_values=most, short_values=0)
    assert [event.previous and event.previous.value for event in events] == [bytes(449)] * most
    assert work * RULES[NEWEST].prices.work_per_cost_unit < 0.55 * OPERATION_WORK_MAX


def test_a_call_with_too_many_datetimes_is_refused_before_they_are_parsed():
    """`make prices` found that parsing and storing 11,584 of them took twice as long as the reference."""
    value = {"moments": ["2027-01-01T01:01:01.000001Z"] * 11_000}
    call = dumps_in_order(["keep_dated", {"value": value, "count": 4}])
    assert ratio_of(Scene(Bulk(), [], [call]), NEWEST) < 0.1


def test_storing_a_long_text_costs_more_than_two_units_for_each_byte():
    """At 1.25 units, non-ASCII text took 1.5 times as long as the reference, and a text of digits twice as long."""
    call = dumps_in_order(["keep", {"value": {"text": "1" * 35_000}, "count": 100}])
    assert work_of(Scene(Bulk(), [], [call])) > 2 * 35_000 * 100


@pytest.mark.parametrize("key_bytes", [6, 3000])
def test_deleting_expiring_keys_one_by_one_is_not_underpriced(key_bytes):
    """These calls are slow: with long keys and 0.93 times as many calls, `make prices` measured twice the time."""
    keys = [(b"k%05d" % number).ljust(key_bytes, b".") for number in range(1000)]
    writes = [kv.encode_put(key, b"", 3600) for key in keys]
    deletions = [kv.encode_delete(key) for key in keys[:200]]
    assert ratio_of(Scene(kv.KeyValue(), writes, deletions), NEWEST) < 0.75


def test_empty_lease_status_pages_are_not_underpriced():
    """These calls are slow: with 0.8 times as many calls, `make prices` (seed 157166) measured 1.5 times the time."""
    writes = [kv.encode_lease_grant(1, 3600), *[kv.encode_put(b"k%05d" % n, bytes(100)) for n in range(2000)]]
    pages = [packb([Opcode.LEASE_STATUS, 1, b"", 0])] * 500
    assert ratio_of(Scene(kv.KeyValue(), writes, pages), NEWEST) < 0.72


def work_of(scene: Scene) -> int:
    """Return the work of the scene's request under the newest version, in units of cost."""
    return Replica(scene, NEWEST).execute(scene.request, is_query=False)[1]


def test_a_put_with_a_lease_is_charged_for_the_permission_check():
    """With only its range to pay for, a bundle of such puts took 1.4 times as long as the reference."""
    grant = [kv.encode_lease_grant(1, 3600)]
    put = [kv.encode_put(b"key", b"", None, 1)]
    rules = [("access-control",), ("role", "r"), ("permit", "r", "readwrite", b"k", b"l")]
    checked = work_of(Scene(kv.KeyValue(), grant, put, [*rules, ("grant", CLIENT, "r")]))
    unchecked = work_of(Scene(kv.KeyValue(), grant, put, [*rules, ("grant", CLIENT, "root")]))
    prices = RULES[NEWEST].prices
    assert (checked - unchecked) * prices.work_per_cost_unit > 2 * prices.range


@pytest.mark.parametrize(
    "encode",
    [
        kv.encode_delete,
        lambda key: kv.encode_delete_range(key, key + b"/"),
        lambda key: kv.encode_txn([], [kv.Put(key, b"")]),
    ],
    ids=["delete", "range", "transaction"],
)
def test_small_scattered_writes_are_not_underpriced(encode):
    """Each write commits its own revision.  Without a price for that, they took up to 1.9 times as long."""
    writes = [kv.encode_put(b"k%05d" % number, bytes(448)) for number in range(1000)]
    bundle = [encode(b"k%05d" % (number * 7919 % 1000)) for number in range(200)]
    assert ratio_of(Scene(kv.KeyValue(), writes, bundle), NEWEST) < 0.55


def test_events_cost_more_if_each_has_its_own_revision():
    """`make prices` (seed 679159) found that a page of such events took 1.5 times as long as the reference."""
    keys = [b"k%05d" % number for number in range(200)]
    page = [kv.encode_events(1, b"k", b"l")]
    separate = work_of(Scene(kv.KeyValue(), [kv.encode_put(key, b"") for key in keys], page))
    together = work_of(Scene(kv.KeyValue(), [kv.encode_txn([], [kv.Put(key, b"") for key in keys])], page))
    assert separate > 1.2 * together


def test_a_historical_count_is_charged_for_each_later_event_in_its_range():
    """`make prices` found that such counts took 1.6 times as long as the reference."""
    writes = [kv.encode_put(b"k%05d" % number, b"") for number in range(1000)]
    wide, narrow = [
        work_of(Scene(kv.KeyValue(), writes, [packb([Opcode.RANGE, b"k", end, 0, 3, 0, True, True])]))
        for end in (b"l", b"k00002")
    ]
    assert wide - narrow > 200 * 990


def test_repeated_range_deletes_of_leased_keys_are_not_underpriced():
    """`make prices` found that this took 1.6 times as long as the reference."""
    writes = [kv.encode_lease_grant(1, 3600), *[kv.encode_put(b"k%05d" % n, b"", None, 1) for n in range(1000)]]
    deletions = kv.encode_txn([], [*[kv.DeleteRange(b"k", b"l")] * 4, kv.Range(b"k", b"l", revision=1 << 46)])
    assert ratio_of(Scene(kv.KeyValue(), writes, [deletions]), NEWEST) < 0.9


def test_unrelated_quotas_do_not_slow_down_a_deletion():
    """With 100 prefixes of different lengths, such a deletion used to take three times as long as the reference."""
    writes = [kv.encode_put(b"key%097d" % number, b"") for number in range(100)]
    deletion = [kv.encode_delete_range(b"key", b"kez")]
    spent = []
    for count in (1, 100):
        rules = [("quota", b"a" * length, 1 << 40, None) for length in range(1, count + 1)]
        spent.append(Replica(Scene(kv.KeyValue(), writes, deletion, rules), NEWEST).measure(calls).spent)
    assert spent[1] < 1.1 * spent[0]


def test_deleting_keys_costs_more_for_each_quota_that_covers_them():
    writes = [kv.encode_put(b"key%03d" % number, b"") for number in range(100)]
    deletion = [kv.encode_delete_range(b"key", b"kez")]
    rules = [("access-control",), ("grant", CLIENT, "root")]
    covering, elsewhere = [
        work_of(Scene(kv.KeyValue(), writes, deletion, [*rules, ("quota", prefix, 1 << 40, None)]))
        for prefix in (b"key", b"other")
    ]
    assert covering - elsewhere == 100 * RULES[NEWEST].prices.quota // RULES[NEWEST].prices.work_per_cost_unit > 0


@pytest.mark.slow
@pytest.mark.parametrize("generator", SHARES)
def test_randomly_generated_requests_are_not_underpriced(generator):
    limit = RATIO_MAX * Replica(reference(), NEWEST).measure(calls).per_unit
    for seed in range(6):
        choices = Choices({}, random.Random(seed))
        measurement = Replica(GENERATORS[generator](choices), NEWEST).measure(calls)
        assert measurement.per_unit <= limit, (choices.kinds, choices.words)


def test_the_price_search_runs_and_prints_its_report(monkeypatch, capsys):
    monkeypatch.setattr("sys.argv", ["prices", "imports", "--budget", "1", "--show", "1", "--seed", "1"])
    main()
    assert "seed 1" in capsys.readouterr().out
