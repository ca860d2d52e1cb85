"""The metrics derived from a replica's status."""

import json
import re

import pytest

from bft.common.config.status import ProcessStatus
from bft.journal.sizes import UNLIMITED_BYTES
from bft.protocol.rejections import Rejection
from bft.replica.monitoring import metrics
from docs import generated
from tests.helpers.repository import ROOT
from tests.helpers.status.exported_metrics import JOURNAL, all_names, exported

MONITORING = ROOT / "deploy" / "monitoring"


def test_only_a_replica_that_votes_is_active():
    assert exported().get_sample_value("bft_active") == 1
    assert exported(obstacle="clock").get_sample_value("bft_active") == 0
    assert exported(active=False, obstacle="view_change").get_sample_value("bft_active") == 0
    assert exported(recovery_state="lost its disk", obstacle="amnesia").get_sample_value("bft_active") == 0


def test_only_tenants_waiting_beyond_the_request_timeout_have_a_metric_series():
    registry = exported(waits_ms={"alice": 2500, "bob": 2000})
    assert registry.get_sample_value("bft_longest_wait_seconds") == 2.5
    assert registry.get_sample_value("bft_overdue_wait_seconds", {"tenant": "alice"}) == 2.5
    assert registry.get_sample_value("bft_overdue_wait_seconds", {"tenant": "bob"}) is None


@pytest.mark.parametrize(
    ("journal", "causes"),
    [
        ({"is_full": True}, []),
        ({"bytes_max": 9, "bytes_allowed": 9, "is_full": True}, []),
        ({"bytes_max": 9, "bytes_allowed": 5}, []),
        ({"bytes_max": 9, "bytes_allowed": 5, "is_full": True}, ["disk space"]),
        ({"bytes_max": UNLIMITED_BYTES, "bytes_allowed": 50 << 30, "is_full": True}, []),
        ({"bytes_max": UNLIMITED_BYTES, "bytes_allowed": 5, "is_full": True}, ["disk space"]),
        ({"failure": "Permission denied"}, ["write error"]),
    ],
    ids=["none by choice", "at its size", "a small disk with room", "a small disk", "large", "no size", "an error"],
)
def test_the_cut_short_metric_reports_only_unintended_journal_loss(journal, causes):
    value = exported(journal=JOURNAL | journal).get_sample_value
    assert [each for each in ("disk space", "write error") if value("bft_journal_cut_short", {"cause": each})] == causes


def test_the_reference_lists_exactly_the_metrics_that_exist():
    explained = re.findall(r"^\| `(bft_\w+)` \|[^|]*\| \w.* \|$", generated.page("metrics"), re.MULTILINE)
    assert set(explained) == all_names()


@pytest.mark.parametrize("file", ["alerts.yml", "grafana.json"])
def test_alerts_and_dashboard_ask_for_metrics_that_exist(file):
    asked = set(re.findall(r"(?<![\w:])bft_\w+", (MONITORING / file).read_text()))
    assert asked
    assert asked <= all_names()


def test_rejection_counters_start_at_zero_so_prometheus_sees_the_first_increase():
    reason = str(Rejection.CLOCK)
    assert exported().get_sample_value("bft_rejections_total", {"reason": reason}) == 0
    assert exported(rejections={reason: 3}).get_sample_value("bft_rejections_total", {"reason": reason}) == 3


def test_a_replica_that_waits_to_be_added_can_be_scraped():
    assert b"bft_ready 0.0" in metrics.exposition(ProcessStatus(id=0, not_ready="waiting to be added"))


@pytest.mark.parametrize(("wanted", "is_outdated"), [("bft:1", 0), ("bft:2", 1)])
def test_an_image_is_outdated_once_another_was_applied(wanted, is_outdated):
    assert exported(image={"running": "bft:1", "wanted": wanted}).get_sample_value("bft_image_outdated") == is_outdated


def test_each_alert_has_two_samples_at_a_one_minute_scrape_interval_while_a_scrape_is_running():
    ranges = re.findall(r"(?:rate|increase|changes)\(\w+\[(\d+)m\]", (MONITORING / "alerts.yml").read_text())
    assert ranges
    assert min(map(int, ranges)) >= 3


def test_each_range_of_the_dashboard_spans_four_scrapes_a_minute_apart():
    """`$__rate_interval` is at least four times a query's `interval`, for which Grafana otherwise assumes 15 s."""
    panels = json.loads((MONITORING / "grafana.json").read_text())["panels"]
    targets = [target for panel in panels for target in panel.get("targets", ())]
    ranges = {(found, each.get("interval")) for each in targets for found in re.findall(r"\[(.*?)\]", each["expr"])}
    assert ranges == {("$__rate_interval", "1m")}
