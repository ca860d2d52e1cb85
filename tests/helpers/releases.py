"""For tests that need the digest of a service's code."""

from bft.common.releases.release import find_release


def code_digest(service: str) -> str:
    """The digest of the installed release, or of the source alone if the package is too large, as `tests` is."""
    release = find_release(service)
    assert release is not None
    return release.digest or release.source_digest
