"""Copies time zone rules into a service's package, and checks that a successor keeps the rules in force."""

import re
import zoneinfo
from collections.abc import Sequence
from contextlib import suppress
from importlib.resources import files
from pathlib import Path
from typing import Final

from bft.contract.loader import parts_of
from bft.errors import ConfigurationError
from bft.releases.release import Release
from bft.service.time_zones import FOLDER, SINCE

_NAME: Final = re.compile(r"[\w+-]+(/[\w+-]+)*")
_RULES: Final = re.compile(rf"/{FOLDER}/{SINCE}(\d+)/")


def add_time_zones(service: str, release: Release, names: Sequence[str], since: int) -> None:
    """Copy this machine's rules into the package of the service's module.  Raises ConfigurationError or OSError."""
    folder = _package_of(service, release) / FOLDER / f"{SINCE}{since}"
    wanted = {folder / name: _rules_of(name) for name in names}
    for path, rules in wanted.items():
        if path.exists() and path.read_bytes() != rules:
            raise ConfigurationError(
                f"nothing was changed: {path} contains other rules, which version {since} has to keep; pass --since "
                "with the service's next version"
            )
    for path, rules in wanted.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(rules)


def _package_of(service: str, release: Release) -> Path:
    module = Path(*parts_of(service)[0].split("."))
    for package in (module, module.parent):
        if release.folder is not None and f"{package}/__init__.py" in release.paths:
            return release.folder / package
    raise ConfigurationError(
        f"--time-zone requires a package in a directory; unpack the release, or move {module}.py to "
        f"{module}/__init__.py"
    )


def _rules_of(name: str) -> bytes:
    """Read a zone from where `zoneinfo` would."""
    folders = list(zoneinfo.TZPATH)
    with suppress(ModuleNotFoundError):
        folders.append(str(files("tzdata") / "zoneinfo"))
    for folder in folders:
        path = Path(folder, name)
        if _NAME.fullmatch(name) and path.is_file() and path.read_bytes().startswith(b"TZif"):
            return path.read_bytes()
    raise ConfigurationError(
        f"this machine has no time zone {name!r}; specify a name such as Europe/Paris, or install tzdata with pip"
    )


def changed_rules(in_force: Release, successor: Release, version: int) -> list[str]:
    """Return the files of time zones in which two releases differ for the service's versions up to `version`."""
    before = _rules_until(in_force, version)
    after = _rules_until(successor, version)
    if not before:  # the release in force has no use of them that could differ
        return []
    return sorted([path for path in before.keys() | after.keys() if before.get(path) != after.get(path)])


def _rules_until(release: Release, version: int) -> dict[str, bytes]:
    rules = {}
    for path, content in release.paths.items():
        match = _RULES.search(path)
        if match and int(match[1]) <= version:
            rules[path] = content
    return rules
