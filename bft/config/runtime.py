"""The interpreter and the code that execute a user's service."""

import os
import platform
from contextlib import suppress
from functools import cache
from hashlib import sha256
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple

from bft.messagepack import pack
from bft.rules.limits import CODE_DIGITS
from bft.service.loader import KEY_VALUE, parts_of


class Runtime(NamedTuple):
    """What executes a service."""

    python: str  # "CPython 3.11.7": patch releases differ too
    code: str  # a digest of the source files


@cache  # a later epoch runs the code that was imported, whatever has been installed since
def runtime_of(service: str) -> Runtime | None:
    """The runtime of a loaded service; None for the built-in service, whose results are the same on every Python."""
    if service == KEY_VALUE:
        return None
    return Runtime(f"{platform.python_implementation()} {platform.python_version()}", code_digest(service))


def code_digest(service: str) -> str:
    """A digest of the service's module or, for a module in a package, of the whole top-level package.

    Executes none of the code, so an approver can look at code that it does not trust.  "" if Python finds no such code.
    """
    try:
        top = find_spec(parts_of(service)[0].partition(".")[0])
    except ValueError:
        top = None
    if top is None:
        return ""
    if (roots := top.submodule_search_locations) is not None:
        sources = [(str(path.relative_to(root)), path) for root in roots for path in Path(root).rglob("*.py")]
    else:
        sources = [("", Path(top.origin or ""))]
    digest = sha256()
    for name, path in sorted(sources):
        with suppress(OSError):  # Python cannot have imported this file either
            digest.update(pack((os.fsencode(name), path.read_bytes())))
    return digest.hexdigest()[:CODE_DIGITS]
