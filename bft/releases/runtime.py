"""Identifying the interpreter and the code that execute a custom service."""

import platform
from typing import NamedTuple

from bft.releases.release import Release


class Runtime(NamedTuple):
    """The Python interpreter and the release that execute a service."""

    python: str  # for example "CPython 3.14.8"; even patch releases can behave differently
    code: str  # the digest of the release


def runtime_of(release: Release | None) -> Runtime | None:
    """Return the runtime that executes `release` in this process.

    Returns None for the built-in service, whose results are the same on every version of Python.
    """
    if release is None:
        return None
    return Runtime(python_version(), release.digest)


def python_version() -> str:
    """Return the name and version of this interpreter."""
    return f"{platform.python_implementation()} {platform.python_version()}"
