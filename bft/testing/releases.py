"""Finds the saved releases that a test refers to."""

from functools import partial
from pathlib import Path
from typing import Final

from bft.protocol.contract.state_machine import StateMachine
from bft.releases.child import in_child
from bft.releases.inspection import Inspection, inspect_release
from bft.releases.release import Release, find_release

_inspections: Final[dict[tuple[str, str, Path | None], Inspection]] = {}  # many tests use the same saved release


def name_of(service: type[StateMachine]) -> str:
    """Return the name of a service in the form "package.module:Class"."""
    return f"{service.__module__}:{service.__qualname__}"


def saved_release(name: str, path: str | Path) -> Release:
    """Read the release of a service from a zip file or a directory.  Raises ValueError if there is none."""
    release = find_release(name, Path(path))
    if release is None or release.objection:
        raise ValueError(release.objection if release else f"{path} contains no release of {name}")
    return release


def inspect_saved(name: str, path: str | Path) -> Inspection:
    """Inspect a saved release in a new interpreter, because the test has imported another.  Raises ValueError."""
    release = saved_release(name, path)
    key = name, release.digest, release.folder
    if key not in _inspections:
        _inspections[key] = in_child(partial(inspect_release, name, release), is_fresh=True)
    return _inspections[key]
