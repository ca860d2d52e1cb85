"""For tests that need the digest of a service's code."""

from pathlib import Path

from bft.common.releases.release import Release, find_release

LENDING_FOLDER = Path(__file__).with_name("release")  # contains only the release `lent`


def release_of(service: str) -> Release:
    """The installed release of a service."""
    release = find_release(service, LENDING_FOLDER) or find_release(service)
    assert release is not None
    return release


def code_digest(service: str) -> str:
    """The digest of the installed release."""
    return release_of(service).digest
