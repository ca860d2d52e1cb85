"""Rules for every systemd unit in deploy/.  tests/outside/hosts/test_systemd_units.py runs them."""

import re
from pathlib import Path

import pytest

from tests.helpers.repository import ROOT

DEPLOY = ROOT / "deploy"
REPLICA = DEPLOY / "bft-replica@.service"
SERVICES = sorted(DEPLOY.rglob("*.service"))
SOCKETS = sorted(DEPLOY.rglob("*.socket"))
TIMERS = sorted(DEPLOY.rglob("*.timer"))


def every(units: list[Path]) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("unit", units, ids=[unit.name for unit in units])


def settings(unit: Path) -> set[str]:
    """Return the assignments of a unit and its drop-ins."""
    files = [unit, *unit.with_name(f"{unit.name}.d").glob("*.conf")]
    return {line for file in files for line in re.findall(r"^\w+=.*", file.read_text(), re.MULTILINE)}


@every(SERVICES)
def test_no_service_has_a_start_limit(unit):
    assert "StartLimitIntervalSec=0" in settings(unit)


@every(SOCKETS)
def test_no_socket_has_a_trigger_limit(unit):
    assert "TriggerLimitIntervalSec=0" in settings(unit)


@every(SERVICES)
def test_no_target_waits_for_a_service_that_may_take_long_to_start(unit):
    found = settings(unit)
    is_wanted = any(line.startswith(("WantedBy=", "RequiredBy=")) for line in found)
    starts_at_once = {line for line in found if line.startswith("Type=")} <= {"Type=simple", "Type=exec"}
    assert not is_wanted or starts_at_once or "DefaultDependencies=no" in found


@every(SERVICES)
def test_every_service_has_a_user_and_the_sandbox_of_the_replica(unit):
    sandbox = re.findall(r"^ProtectSystem=.*(?=^UMask=)", REPLICA.read_text(), re.MULTILINE | re.DOTALL)[0]
    assert set(sandbox.splitlines()) <= settings(unit)
    assert any(line.startswith("User=") for line in settings(unit))


@every(SERVICES)
def test_no_service_hides_the_system_wide_files_of_proc(unit):
    """Without /proc/stat, prometheus_client silently omits the process's metrics."""
    assert "ProcSubset=pid" not in settings(unit)


@every([*SERVICES, *SOCKETS, *TIMERS])
def test_the_manual_mentions_every_unit(unit):
    assert f"`{unit.stem}" in (ROOT / "docs/operating/deploy.md").read_text()


def test_the_units_that_the_manual_shows_are_the_shipped_ones():
    page = (ROOT / "docs/operating/gateways.md").read_text()
    shown = dict(re.findall(r"```ini\n# /etc/systemd/system/(\S+)\n(.*?)```", page, re.DOTALL))
    assert shown
    assert shown == {name: (DEPLOY / "systemd" / name).read_text() for name in shown}


@every([unit for unit in SERVICES if unit != REPLICA])
def test_a_client_has_a_home_that_its_sandbox_lets_it_read(unit):
    """libpq gives up on TLS if it cannot look for a certificate there."""
    assert {"Environment=HOME=%S/%p/%i", "StateDirectory=%p/%i"} <= settings(unit)
