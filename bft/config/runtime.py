"""The interpreter and the code that execute a user's service."""

import platform
from typing import NamedTuple

from bft.config.release import Release


class Runtime(NamedTuple):
    """What executes a service."""

    python: str  # "CPython 3.11.7": patch releases differ too
    code: str  # the digest of the release


def runtime_of(release: Release | None) -> Runtime | None:
    """The runtime of a service; None for the built-in service, whose results are the same on every Python."""
    if release is None:
        return None
    python = f"{platform.python_implementation()} {platform.python_version()}"
    return Runtime(python, release.digest or release.source_digest)
