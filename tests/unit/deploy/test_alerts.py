"""Each alert of deploy/monitoring/alerts.yml fires when it should and only then, as Prometheus evaluates the rules.

A scene is a healthy cluster in which some series are changed.  `promtool test rules` plays it, and exactly the expected
alerts have to fire at the end.  tests/e2e/test_prometheus.py does the same with real replicas.
"""

import json
import re
import subprocess
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
import yaml

from bft.client.lie_metrics import METRIC
from bft.client.lies import LieKind
from docs import generated
from tests.helpers.repository import ROOT

RULES = ROOT / "deploy" / "monitoring" / "alerts.yml"
MINUTES = 70  # longer than any `for`
SOON = 8  # longer than the `for` of any alert about the cluster
DAY_S = 86_400

Series = dict[str, object]  # by name with labels: a number, a sequence in promtool's notation, or None for no series


def healthy(n: int, quorum: int) -> Series:
    return {
        "up": 1,
        "bft_ready": 1,
        "bft_replicas": n,
        "bft_quorum": quorum,
        "bft_voting_replicas": n,
        "bft_time_seconds": f"1+60x{MINUTES}",
        "bft_last_executed": f"0+10x{MINUTES}",
        "bft_transferring": 0,
        'bft_queue{queue="pending"}': 2,
        "bft_evidence": 0,
        "bft_view_change_seconds_total": f"0+0.1x{MINUTES}",
        "bft_primary_lost_time_ratio": 0.1,
        "bft_image_outdated": 0,
        "bft_clients": 1843,
        "bft_clients_max": 2048,
        "bft_store_bytes": 50,
        "bft_store_bytes_max": 100,
        'bft_quota_used{scope="a",unit="keys"}': 50,
        'bft_quota_max{scope="a",unit="keys"}': 100,
        'bft_certificate_expiry_timestamp_seconds{holder="alice"}': 40 * DAY_S,
        'bft_service_failures_total{occasion="call"}': 3,
        "bft_wal_syncs_total": f"0+100x{MINUTES}",
        "bft_wal_sync_seconds_total": f"0+1x{MINUTES}",
        "bft_disk_space_low": 0,
        "bft_disk_usable_bytes": 10**9,
        'bft_journal_cut_short{cause="disk space"}': 0,
        "bft_journal_bytes": 800,
        "bft_journal_bytes_max": 2**53,
        "bft_journal_bytes_allowed": 1000,
        'bft_journal_archive_lag_bytes{archive="auditor"}': 400,
    }


def briefly(usual: int, unusual: int, minutes: int) -> str:
    """A series that is unusual only at the end of the scene."""
    return " ".join(map(str, [usual] * (MINUTES + 1 - minutes) + [unusual] * minutes))


def unit_failed(service: str) -> str:
    return f'node_systemd_unit_state{{name="{service}.service",state="failed"}}'


DOWN: Series = dict.fromkeys(healthy(4, 3)) | {"up": 0}


@dataclass
class Scene:
    """What Prometheus scrapes, and the alerts that have to fire."""

    firing: set[str] = field(default_factory=set)
    minutes: int = MINUTES
    series: list[dict[str, str]] = field(default_factory=list)

    def add(self, instances: Iterable[int], changes: Series | None = None, *, job: str = "bft", n: int = 4) -> Scene:
        """Add replicas that are healthy except for the `changes`."""
        quorum = (n + (n - 1) // 3) // 2 + 1
        return self.add_series(instances, healthy(n, quorum) | (changes or {}), job)

    def add_series(self, instances: Iterable[int], series: Series, job: str) -> Scene:
        for instance in instances:
            for selector, value in series.items():
                name, _, labels = selector.removesuffix("}").partition("{")
                if value is not None:
                    values = value if isinstance(value, str) else f"{value}+0x{MINUTES}"
                    self.series.append(
                        {"series": f'{name}{{job="{job}",instance="{instance}",{labels}}}', "values": values}
                    )
        return self


def fires(*alerts: str) -> Scene:
    return Scene(set(alerts))


def quiet() -> Scene:
    return Scene()


CLAIMS: dict[str, Series] = {  # reports about the cluster
    "BftNoQuorum": {"bft_voting_replicas": 2},
    "BftNoProgress": {"bft_last_executed": 7},
    "BftNoFaultTolerance": {"bft_voting_replicas": 3},
    "BftReplicaProvenFaulty": {"bft_evidence": 1},
    "BftRequestsWaitTooLong": {'bft_overdue_wait_seconds{tenant="alice"}': 5},
    "BftFrequentViewChanges": {"bft_view_change_seconds_total": f"0+5x{MINUTES}"},
    "BftSlowPrimary": {"bft_primary_lost_time_ratio": 1},
    "BftStoreNearlyFull": {"bft_store_bytes": 95},
    "BftQuotaNearlyExhausted": {'bft_quota_used{scope="a",unit="keys"}': 95},
    "BftCertificateExpiresSoon": {'bft_certificate_expiry_timestamp_seconds{holder="alice"}': 20 * DAY_S},
    "BftIdentityNearConnectionLimit": {'bft_crowded_identity_connections{holder="alice"}': 60},
    "BftServiceFails": {'bft_service_failures_total{occasion="call"}': f"0+1x{MINUTES}"},
}
NO_ARCHIVE: Series = {'bft_journal_archive_lag_bytes{archive="auditor"}': None}
OWN_CLAIMS: dict[str, Series] = {  # reports about the replica itself
    "BftReplicaNotReady": {"bft_ready": 0},
    "BftImageNotRolledOut": {"bft_image_outdated": 1},
    "BftClockSkew": {"bft_time_seconds": f"-20+60x{MINUTES}"},
    "BftSlowDisk": {"bft_wal_sync_seconds_total": f"0+50x{MINUTES}"},
    "BftReplicaNearConnectionLimit": {"bft_clients": 1844},
    "BftDiskSpaceLow": {"bft_disk_space_low": 1},
    "BftDiskFillingUp": {"bft_disk_usable_bytes": f"1900000000-10000000x{MINUTES}"},
    "BftJournalCutShort": {'bft_journal_cut_short{cause="disk space"}': 1},
    "BftHistoryNotArchived": NO_ARCHIVE,
    "BftArchiveFallsBehind": {'bft_journal_archive_lag_bytes{archive="auditor"}': 600},
}
ALONE: Series = {"bft_voting_replicas": 1, "bft_ready": 0}
FORGERIES: Series = {  # a smaller cluster, each claim twice, and series with the names that the rules use
    "bft_replicas": 1,
    'bft_replicas{again="1"}': "NaN " * (MINUTES + 1),
    "bft_evidence": 1,
    'bft_evidence{again="1"}': 1,
    "job:bft_reports_needed": 1,
    'job:bft_reports_needed{again="1"}': 99,
    'bft_journal_bytes_allowed{archive="auditor"}': 1000,
}
COPIED = "bft_copy_current_timestamp_seconds"
SYNCED = "bft_archive_success_timestamp_seconds"
NEVER = -50 * 365 * DAY_S  # the time 0, because promtool's clock begins in 1970
EXPIRY = 'bft_certificate_expiry_timestamp_seconds{holder="bob"}'

SCENES = {
    "a healthy cluster": quiet().add(range(4)),
    "a member scrapes only its own healthy replica": quiet().add([1]),
    "a member scrapes two of seven": quiet().add([1, 2], n=7),
    "a single replica never had a fault to spare": quiet().add([0], n=1),
    "an idle cluster": quiet().add(range(4), {"bft_last_executed": 7, 'bft_queue{queue="pending"}': 0}),
    "three of four are down": fires("BftNoQuorum", "BftReplicaDown", "BftReplicaNotReady")
    .add([0], ALONE)
    .add([1, 2, 3], DOWN),
    "all four are down": fires("BftNoReplicaAnswers", "BftReplicaDown").add(range(4), DOWN),
    "all pods are gone": fires("BftNoReplicaAnswers").add_series([0], {"up": 1}, "another"),
    "one of four is down": fires("BftNoFaultTolerance", "BftReplicaDown")
    .add([0, 1, 2], {"bft_voting_replicas": 3})
    .add([3], DOWN),
    "one of six pods cannot be scheduled": fires("BftReplicaMissing").add(range(5), {"bft_voting_replicas": 5}, n=6),
    "one of seven is down": fires("BftReplicaDown", "BftReplicaMissing")
    .add(range(6), {"bft_voting_replicas": 6}, n=7)
    .add([6], DOWN),
    "one replica is cut off": fires("BftNoFaultTolerance", "BftReplicaNotReady")
    .add([0, 1, 2], {"bft_voting_replicas": 3})
    .add([3], ALONE),
    "a replica restarts": quiet()
    .add([0, 1, 2], {"bft_voting_replicas": briefly(4, 3, 1)})
    .add([3], {"up": briefly(1, 0, 1), "bft_ready": briefly(1, 0, 3)}),
    "a scrape meets a view change": quiet().add(range(4), {"bft_voting_replicas": briefly(4, 0, 1)}),
    "only every other sample has arrived": Scene(set(), SOON).add([1], {"bft_last_executed": "0 _ 2 _ 4 _ 6 _ 8"}),
    "a rollout is under way": quiet().add(range(4), {"bft_image_outdated": briefly(0, 1, 20)}),
    "the own replica fetches the state": quiet().add([1], {"bft_last_executed": 7, "bft_transferring": 1}),
    "the replicas name different waiting tenants": fires("BftRequestsWaitTooLong")
    .add([0], {'bft_overdue_wait_seconds{tenant="alice"}': 5})
    .add([1], {'bft_overdue_wait_seconds{tenant="bob"}': 5})
    .add([2, 3]),
    "two of seven lie": quiet().add([0, 1], {"bft_evidence": 1}, n=7).add(range(2, 7), n=7),
    "a liar forges series to raise an alert": quiet().add([0], FORGERIES).add([1, 2, 3]),
    "a liar forges series to hide alerts": fires("BftNoQuorum", "BftArchiveFallsBehind")
    .add([0], FORGERIES | {"bft_replicas": 100})
    .add([1, 2, 3], CLAIMS["BftNoQuorum"] | OWN_CLAIMS["BftArchiveFallsBehind"]),
    "one liar in each of two clusters": quiet()
    .add([0], {"bft_evidence": 1}, job="bft/a")
    .add([1, 2, 3], job="bft/a")
    .add([4], {"bft_evidence": 1}, job="bft/b")
    .add([5, 6, 7], job="bft/b"),
    "one of two clusters is gone": fires("BftNoReplicaAnswers", "BftReplicaDown")
    .add(range(4), job="bft/a")
    .add(range(4, 8), DOWN, job="bft/b"),
    "one of two clusters has no targets any more": Scene({"BftClusterVanished"}, 20)
    .add(range(4), job="bft/a")
    .add_series(range(4, 8), {"up": "1 1 1 stale"}, "bft/b"),
    "one of two reporting replicas lies about n": quiet().add([0], FORGERIES).add([1]),
    "a liar exports the label that the rules set": fires("BftDiskSpaceLow")
    # Prometheus 2.42 fails a whole rule if two series differ only in a label that the rule sets.
    .add([0], {'bft_disk_space_low{severity="x"}': 1, 'bft_disk_space_low{severity="y"}': 1})
    .add([1, 2, 3], {"bft_disk_space_low": 1}),
    "no archive, and a roomy disk": quiet().add([0], NO_ARCHIVE | {"bft_journal_bytes": 700}),
    "no archive, and a chosen size": quiet().add([0], NO_ARCHIVE | {"bft_journal_bytes_max": 1000}),
    "a copy is current": quiet().add([0]).add_series([9], {COPIED: f"0+60x{MINUTES}"}, "node"),
    "a copy lags": fires("BftCopyLags").add([0]).add_series([9], {COPIED: -600}, "node"),
    "a first load keeps failing": Scene({"BftCopyLags"}, 12).add([0]).add_series([9], {COPIED: NEVER}, "node"),
    "a first load or sync has just begun": Scene(set(), 4)
    .add([0])
    .add_series([9], {COPIED: NEVER, SYNCED: NEVER}, "node"),
    "a first sync keeps failing": Scene({"BftArchiveSyncFails"}, 12).add([0]).add_series([9], {SYNCED: NEVER}, "node"),
    "an archive is synced": quiet().add([0]).add_series([9], {SYNCED: f"0+60x{MINUTES}"}, "node"),
    "an archive is not synced": fires("BftArchiveSyncFails").add([0]).add_series([9], {SYNCED: -7200}, "node"),
    "the CA lists a lasting certificate": quiet().add([0]).add_series([9], {EXPIRY: 40 * DAY_S}, "node"),
    "the CA lists an expiring one": fires("BftCertificateExpiresSoon").add([0]).add_series([9], {EXPIRY: 1}, "node"),
    "a backup has succeeded": quiet().add([0]).add_series([9], {unit_failed("bft-backup@prod"): 0}, "node"),
    "a backup has failed": fires("BftUnitFailed").add([0]).add_series([9], {unit_failed("bft-backup@prod"): 1}, "node"),
    "another program has failed": quiet().add([0]).add_series([9], {unit_failed("cron"): 1}, "node"),
}
for _alert, _claim in CLAIMS.items():
    SCENES[f"{_alert}: two of four say so"] = Scene({_alert}, SOON).add([0, 1], _claim).add([2, 3])
    SCENES[f"{_alert}: a member's only replica says so"] = Scene({_alert}, SOON).add([1], _claim)
    SCENES[f"{_alert}: one of four lies"] = Scene(set(), SOON).add([0], _claim).add([1, 2, 3])
for _kind in LieKind:
    _lie = f'{METRIC}{{kind="{_kind}",source="any",reporter="copy.prom"}}'
    _lasting = {"BftHistoryForked"} if _kind in ("witness", "two_histories", "rollback") else set()
    _firing = _lasting or {"BftReplicaLied"}
    SCENES[f"{_kind}: the reporter restarts"] = Scene(_firing, SOON).add([0]).add_series([9], {_lie: "1 stale"}, "node")
    SCENES[f"{_kind}: a day later"] = Scene(_lasting, 1).add([0]).add_series([9], {_lie: -DAY_S}, "node")
    SCENES[f"{_kind}: a replica accuses another"] = Scene(set(), 1).add([0], {_lie: 1})
SCENES["a fork's file was deleted"] = (
    quiet().add([0]).add_series([9], {f'{METRIC}{{kind="witness"}}': "1 stale"}, "node")
)
for _alert, _claim in OWN_CLAIMS.items():
    SCENES[f"{_alert}: a replica says so"] = fires(_alert).add([0], _claim).add([1, 2, 3])


@pytest.mark.needs("promtool")
def test_exactly_the_expected_alerts_fire_in_each_scenario(tmp_path):
    tests = []
    for name, scene in SCENES.items():
        check = {
            "expr": 'group by (alertname) (ALERTS{alertstate="firing"})',
            "eval_time": f"{scene.minutes}m",
            "exp_samples": [{"labels": f'{{alertname="{alert}"}}', "value": 1} for alert in scene.firing],
        }
        tests.append({"name": name, "interval": "1m", "input_series": scene.series, "promql_expr_test": [check]})
    run_promtool(tests, tmp_path)


@pytest.mark.needs("promtool")
@pytest.mark.parametrize("metric", [COPIED, SYNCED, "bft_certificate_expiry_timestamp_seconds"])
def test_each_file_on_a_machine_has_its_own_alert(metric, tmp_path):
    reporters = [f'{{reporter="{name}"}}' for name in ("first", "second")]
    scene = quiet().add_series([9], {metric + reporter: NEVER for reporter in reporters}, "node")
    check = {
        "expr": 'group by (reporter) (ALERTS{alertstate="firing", job="node"})',
        "eval_time": "12m",
        "exp_samples": [{"labels": reporter, "value": 1} for reporter in reporters],
    }
    run_promtool([{"interval": "1m", "input_series": scene.series, "promql_expr_test": [check]}], tmp_path)


def run_promtool(tests: list[Any], tmp_path: Path) -> None:
    file = tmp_path / "scenes.json"
    # Evaluate between the samples, as a real server does.  On the samples, a range of Prometheus 2.42 includes both of
    # its ends, so promtool would pass an alert whose range is too short ever to fire.
    file.write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "53s", "tests": tests}))
    done = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_every_alert_fires_in_at_least_one_scenario():
    (group,) = yaml.safe_load(RULES.read_text())["groups"]
    alerts = {rule["alert"] for rule in group["rules"] if "alert" in rule}
    assert alerts == {alert for scene in SCENES.values() for alert in scene.firing}


def test_each_runbook_is_a_section_of_the_manual():
    runbooks = re.findall(r"runbook: (.+)#(.+)", RULES.read_text())
    assert runbooks
    for page, anchor in runbooks:
        assert f"## {anchor.replace('-', ' ')}\n" in (RULES.parents[2] / page).read_text().lower()


def test_the_reference_lists_each_alert():
    page = generated.page("metrics")
    assert all(f"`{alert}`" in page for scene in SCENES.values() for alert in scene.firing)
