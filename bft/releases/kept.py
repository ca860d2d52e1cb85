"""The releases that a cluster's directory or a replica's data directory keeps, and how one is found by its digest."""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from bft.protocol.contract.loader import ServiceNotFound
from bft.releases.release import Release, find_release
from bft.releases.search_path import release_path
from bft_crypto import files

KEPT_RELEASES: Final = "releases"  # the folder that contains DIGEST.zip for each release
START_RELEASE: Final = "release.zip"  # in a replica's directory: the approved release that it was last given


def kept_at(directory: Path, digest: str) -> Path:
    """Return the path at which `keep` saves the release with this digest."""
    return directory / KEPT_RELEASES / f"{digest}.zip"


def keep(directory: Path, release: Release) -> None:
    """Save the release durably, so that it remains available after other code is installed.  Raises OSError."""
    (directory / KEPT_RELEASES).mkdir(exist_ok=True)
    _save(release, kept_at(directory, release.digest))
    files.sync_directory(directory)


def start_with(replica: Path, release: Release) -> None:
    """Make this the release with which the replica in this directory starts.  Raises OSError."""
    _save(release, replica / START_RELEASE)


def _save(release: Release, path: Path) -> None:
    content = release.as_zip()
    if not path.exists() or path.read_bytes() != content:  # a replica must be able to start on a full disk
        files.replace(path, content, mode=0o644)


def find_by_digest(service: str, digest: str, folders: Iterable[Path] = ()) -> Release | None:
    """Return the release with this digest if it is on this machine.  The name of a file is never trusted.

    It may be installed, or be in one of `folders` or in an entry of BFT_RELEASE_PATH, either directly or as DIGEST.zip.
    """
    releases = _releases_at(service, _places(digest, folders))
    return next((release for release in releases if release.digest == digest), None)


def _places(digest: str, folders: Iterable[Path]) -> Iterator[Path | None]:
    for folder in (*folders, *release_path()):
        yield folder / f"{digest}.zip"
        yield folder
    yield None  # where the service is installed


def digests_in(service: str, folders: Sequence[Path]) -> list[str]:
    """Return the digests that `find_by_digest` would find, with the most recently added files first in each folder."""
    places: list[Path | None] = [None]
    for folder in (*folders, *release_path()):
        with suppress(OSError):
            places += [folder, *sorted(folder.glob("*.zip"), key=lambda file: file.stat().st_mtime, reverse=True)]
    found = {release.digest: None for release in _releases_at(service, places)}
    return [digest for digest in found if find_by_digest(service, digest, folders)]


def _releases_at(service: str, places: Iterable[Path | None]) -> Iterator[Release]:
    for place in places:
        with suppress(ServiceNotFound, OSError):  # an unreadable place must not hide the others
            release = find_release(service, place)
            if release is not None and release.digest:
                yield release
                yield release.unconfined()
