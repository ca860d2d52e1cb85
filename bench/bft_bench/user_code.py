"""Import a user's system, service or workload, which may also be in the current directory."""

import importlib
import os
import sys
from pathlib import Path
from typing import Any

from bft.errors import ConfigurationError


def imported(option: str, name: str) -> Any:
    """Return the object that `module:name` refers to.  Raises ConfigurationError, which mentions `option`."""
    module, colon, attribute = name.partition(":")
    if not colon:
        raise ConfigurationError(f'invalid value "{name}" for {option}: expected module:name')
    here = str(Path.cwd())
    if not _is_ours(name) and here not in sys.path:
        sys.path.append(here)
    try:
        return getattr(importlib.import_module(module), attribute)
    except Exception as error:  # the user's module may raise anything
        raise ConfigurationError(f'could not load {option} "{name}": {error}') from error


def environment_for(name: str | None) -> dict[str, str]:
    """Return the variables with which another process finds `module:name`."""
    if name is None or _is_ours(name):
        return {}
    return {"PYTHONPATH": os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(Path.cwd())]))}


def _is_ours(name: str) -> bool:
    return name.startswith(f"{__package__}.")
