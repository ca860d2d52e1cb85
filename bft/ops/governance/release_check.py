"""Finds and checks a service's release, and executes it only if it is the user's own code."""

from collections.abc import Sequence
from pathlib import Path

from bft.errors import ConfigurationError, InvalidArgument, ServiceError
from bft.ops.governance.time_zones import add_time_zones
from bft.ops.progress import Report
from bft.protocol.contract.loader import ServiceNotFound
from bft.releases.inspection import inspect_release
from bft.releases.release import Release, find_release, find_source
from bft.releases.search_path import is_part_of_python, neighbours_of, release_path


def examine_release(
    service: str, within: Path | None, *, zones: Sequence[str], since: int | None, is_saved: bool, warn: Report
) -> Release:
    """Return the release in `within`, or the installed one, after adding the time `zones`.  Raises BftError.

    With `is_saved`, the caller keeps a copy of the release alone, so code next to it is only a reason to warn.
    """
    if zones:
        edition = add_time_zones(service, _find(service, within), zones, since)
        warn(f"copied the time zone rules of edition {edition}; upgrade the tzdata package to get newer ones")
    found = _find(service, within)
    if within is not None or not _is_own(found):
        _check_neighbours(found, warn, must_be_clean=within is not None and not is_saved)
        warn("note: the code was not executed, so it is checked only when you propose or approve it")
        return found
    if defects := _check(service, found):
        raise ServiceError(f"{defects[0]}; to read a release that is already approved, pass --from {found.folder}")
    return found


def _find(service: str, within: Path | None) -> Release:
    try:
        found = find_source(service) if within is None else find_release(service, within)
    except ServiceNotFound as error:
        raise InvalidArgument(str(error)) from error
    if found is None:
        searched = within or "the current directory, BFT_RELEASE_PATH, PYTHONPATH or the installed packages"
        raise ConfigurationError(f"{service} was not found in {searched}")
    if found.objection:
        raise ServiceError(found.objection)
    return found


def _is_own(found: Release) -> bool:
    """Check whether an installed release is in a folder that the user already trusts.

    That is the current directory, or a folder that Python has searched for `sitecustomize` before this command began.
    A zip file may be the copy of a received release that --out has saved, which Python does not run on its own.
    """
    if found.folder is None:
        return False
    return not any(found.folder.is_relative_to(entry) for entry in release_path())


def _check(service: str, found: Release) -> list[str]:
    try:
        code = inspect_release(service, found, check=True)
        return code.objections or code.defects
    except ServiceNotFound as error:  # its libraries may be installed only on the replicas' machines
        raise ConfigurationError(
            f"the declarations could not be checked: {error}; to go on without that check, pass --from {found.folder}"
        ) from error


def _check_neighbours(found: Release, warn: Report, *, must_be_clean: bool) -> None:
    """Name the code next to the release.  Only a folder, such as a project's, has a reason to contain any."""
    if found.place is None:
        return
    neighbours = neighbours_of(found.place)
    if not neighbours:
        return
    container = found.place.parent
    text = (
        f"{container} also contains code that the digest does not cover ({', '.join(neighbours)}); install only the "
        "copy of the release that --out saves"
    )
    if must_be_clean and (not container.is_dir() or any(map(is_part_of_python, neighbours))):
        raise ServiceError(text)
    warn(f"warning: {text}")
