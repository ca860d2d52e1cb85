"""A service uses the time zone rules in its release, and tools report a zone that is loaded from the machine."""

import shutil
from datetime import date
from pathlib import Path
from typing import Any

import pytest

from bft.errors import ExitCode
from bft.ops.governance.time_zones import changed_rules
from bft.releases.dependencies import dependency_warnings
from bft.releases.importer import loaded
from bft.releases.release import Release, find_release
from bft.testing import NotDeterministic, ServiceHarness, check_determinism, determinism
from tests.golden.files import GOLDEN
from tests.unit.ops.journaled import bft

SERVICE = "offers:Offers"
EDITIONS = GOLDEN / "executions/deadlines/time_zones"
ADD = ("release", SERVICE, "--time-zone", "Coast/Port")
WINTER = date(2027, 1, 20)
SOURCE = """
from datetime import date, datetime, time
from zoneinfo import ZoneInfo
from bft.service import Context, Service, TimeZones, operation
ZONES = TimeZones(__package__)
class Offers(Service):
    version = 2
    @operation
    def closing(self, ctx: Context, day: date) -> datetime:
        return datetime.combine(day, time(17), ZONES.get(ctx, "Coast/Port"))
"""


@pytest.fixture(autouse=True)
def package(tmp_path, monkeypatch) -> Path:
    """A package with the first edition of the rules, on a machine that has since received the second."""
    package: Path = tmp_path / "offers"
    package.mkdir()
    (package / "__init__.py").write_text(SOURCE)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr("zoneinfo.TZPATH", [EDITIONS / "since-1"])
    bft(*ADD)
    monkeypatch.setattr("zoneinfo.TZPATH", [EDITIONS / "since-2"])
    return package


def closing_hour(version: int) -> object:
    with loaded(SERVICE) as code:
        offers: Any = code.cls
        harness = ServiceHarness(offers())
        harness.version = version
        return harness.service(offers).closing(WINTER).hour


def installed() -> Release:
    release = find_release(SERVICE)
    assert release is not None
    return release


def test_new_time_zone_rules_take_effect_only_with_a_new_version():
    assert (closing_hour(1), closing_hour(2)) == (1, 1)
    assert "pass --since" in bft(*ADD, code=ExitCode.CONFIGURATION)
    bft(*ADD, "--since", "2")
    assert (closing_hour(1), closing_hour(2)) == (1, 0)


def test_a_new_release_may_add_zone_rules_only_to_later_versions():
    in_force = installed()
    bft(*ADD, "--since", "2")
    assert changed_rules(in_force, installed(), 1) == []
    assert changed_rules(in_force, installed(), 2) == ["offers/time_zones/since-2/Coast/Port"]


@pytest.mark.parametrize("name", ["Coast", "Nowhere", "../since-1/Coast/Port"])
def test_adding_an_unknown_time_zone_is_rejected(name):
    assert "has no time zone" in bft("release", SERVICE, "--time-zone", name, code=ExitCode.CONFIGURATION)


def test_adding_a_time_zone_requires_the_service_to_be_a_package(package):
    shutil.rmtree(package)
    package.with_suffix(".py").write_text(SOURCE)
    assert "offers/__init__.py" in bft(*ADD, "--from", package.parent, code=ExitCode.CONFIGURATION)


def test_the_check_accepts_bundled_time_zones_and_reports_system_ones(package, monkeypatch):
    monkeypatch.setattr(determinism, "CONDITIONS", determinism.CONDITIONS[:1])
    monkeypatch.setenv("PYTHONTZPATH", str(EDITIONS / "since-2"))
    with loaded(SERVICE) as code:
        offers: Any = code.cls
        operations = [offers.closing.encode(WINTER)]
    check_determinism(SERVICE, operations)
    (package / "__init__.py").write_text(SOURCE.replace("ZONES.get(ctx, ", "ZoneInfo("))
    with pytest.raises(NotDeterministic, match="time zone Coast/Port"):
        check_determinism(SERVICE, operations)


@pytest.mark.parametrize(
    ("source", "named"),
    [
        (b"from zoneinfo import ZoneInfo as Zone; Zone('Asia/Tokyo')", "Asia/Tokyo"),
        (b"import zoneinfo; zoneinfo.ZoneInfo(key=name)", "a computed name"),
        (b"from dateutil import tz; tz.gettz('Asia/Tokyo')", "Asia/Tokyo"),
    ],
)
def test_a_system_time_zone_is_reported_before_any_call(source, named):
    (warning,) = dependency_warnings(Release.of_files("offers", {b"": source}))
    assert named in warning


def test_utc_and_bundled_time_zones_cause_no_warning():
    source = f"{SOURCE}ZoneInfo('UTC'); ZoneInfo.from_file(file)"
    assert dependency_warnings(Release.of_files("offers", {b"": source.encode()})) == []
