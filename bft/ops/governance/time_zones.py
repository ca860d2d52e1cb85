"""Copies time zone rules into a service's package."""

import re
from collections.abc import Sequence
from importlib import import_module
from importlib.resources import files
from pathlib import Path
from typing import Final

from bft.errors import ConfigurationError
from bft.protocol.contract.loader import parts_of
from bft.releases.release import Release
from bft.service.time_zones import FOLDER, SINCE

_NAME: Final = re.compile(r"[\w+-]+(/[\w+-]+)*")


def add_time_zones(service: str, release: Release, names: Sequence[str], since: int | None) -> str:
    """Copy rules from the `tzdata` package into the package of the service's module, and return their edition.

    The system's rules are never used, because they are often older.  Without `since`, the copy replaces the zone's
    latest rules.  Raises ConfigurationError or OSError.
    """
    folder = _package_of(service, release) / FOLDER
    try:
        edition: str = import_module("tzdata").IANA_VERSION
    except ModuleNotFoundError:
        raise ConfigurationError("--time-zone requires the tzdata package; install it with pip") from None
    wanted = {name: _rules_of(name, edition) for name in names}
    for name, rules in wanted.items():
        path = folder / f"{SINCE}{since or _latest_since(folder, name)}" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(rules)
    return edition


def _latest_since(folder: Path, name: str) -> int:
    versions = [each.name.removeprefix(SINCE) for each in folder.glob(f"{SINCE}*") if (each / name).exists()]
    return max([int(version) for version in versions if version.isdecimal()], default=1)


def _package_of(service: str, release: Release) -> Path:
    module = Path(*parts_of(service)[0].split("."))
    for package in (module, module.parent):
        if release.folder is not None and f"{package}/__init__.py" in release.paths:
            return release.folder / package
    raise ConfigurationError(
        f"--time-zone requires a package in a directory; unpack the release, or move {module}.py to "
        f"{module}/__init__.py"
    )


def _rules_of(name: str, edition: str) -> bytes:
    file = files("tzdata") / "zoneinfo" / name
    if _NAME.fullmatch(name) and file.is_file() and file.read_bytes().startswith(b"TZif"):
        return file.read_bytes()
    raise ConfigurationError(f"tzdata {edition} has no time zone {name!r}; specify a name such as Europe/Paris")
