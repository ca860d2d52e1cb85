"""A service uses the time zone rules in its release, and tools report a zone that is loaded from the machine."""

import shutil
import sys
from datetime import date
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from typing import Any

import pytest

from bft.errors import ExitCode
from bft.releases.importer import loaded
from bft.testing import NotDeterministic, ServiceHarness, check_determinism, determinism
from tests.helpers.execution.journaled import bft
from tests.helpers.services import deadlines

SERVICE = "offers:Offers"
EDITIONS = Path(deadlines.__file__).with_name("time_zones")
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


def install_tzdata(edition: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    folder = tmp_path / f"tzdata-{edition}"
    shutil.copytree(EDITIONS / f"since-{edition}", folder / "zoneinfo", dirs_exist_ok=True)
    spec = spec_from_file_location("tzdata", folder / "__init__.py")
    assert spec is not None
    tzdata = module_from_spec(spec)
    vars(tzdata)["IANA_VERSION"] = f"203{edition}a"
    monkeypatch.setitem(sys.modules, "tzdata", tzdata)


@pytest.fixture(autouse=True)
def package(tmp_path, monkeypatch) -> Path:
    """A package with the first edition of the rules, which the system also has.  tzdata has the second."""
    package: Path = tmp_path / "offers"
    package.mkdir()
    (package / "__init__.py").write_text(SOURCE)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr("zoneinfo.TZPATH", [EDITIONS / "since-1"])
    install_tzdata(1, tmp_path, monkeypatch)
    bft(*ADD)
    install_tzdata(2, tmp_path, monkeypatch)
    return package


def closing_hour(version: int) -> object:
    with loaded(SERVICE) as code:
        offers: Any = code.cls
        harness = ServiceHarness(offers())
        harness.version = version
        return harness.service(offers).closing(WINTER).hour


def test_rules_are_replaced_by_those_of_tzdata_and_the_edition_is_printed():
    assert closing_hour(2) == 1
    assert "edition 2032a" in bft(*ADD)
    assert closing_hour(2) == 0


def test_rules_for_a_later_version_apply_from_it_on_and_do_not_hide_the_next_update(tmp_path, monkeypatch):
    bft(*ADD, "--since", "2")
    assert (closing_hour(1), closing_hour(2)) == (1, 0)
    install_tzdata(1, tmp_path, monkeypatch)
    bft(*ADD)
    assert closing_hour(2) == 1


def test_without_tzdata_the_rules_of_the_system_are_not_used(monkeypatch):
    monkeypatch.setitem(sys.modules, "tzdata", None)
    assert "requires the tzdata" in bft(*ADD, code=ExitCode.CONFIGURATION)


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
    with pytest.raises(NotDeterministic, match=r"`zoneinfo\.ZoneInfo` reads time zone rules"):
        check_determinism(SERVICE, operations)
