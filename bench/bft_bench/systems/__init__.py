"""The systems that can be measured: PBFT, etcd, the gateway, or a custom subclass of `System`."""

import contextlib
import importlib
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final

from bft.errors import ConfigurationError
from bft_bench.helper import Step
from bft_bench.options import ETCD, PBFT, BenchOptions
from bft_bench.systems.base import StoreSession, System
from bft_bench.systems.pbft import ExistingCluster

__all__ = ["StoreSession", "System", "class_for", "find", "started"]

_KNOWN: Final = {  # imported on demand, because the last two need the extra `etcd`
    PBFT: "bft_bench.systems.pbft:PbftSystem",
    ETCD: "bft_bench.systems.etcd:EtcdSystem",
    "gateway": "bft_bench.systems.etcd:GatewaySystem",
}


def find(name: str) -> type[System]:
    """Return the class for a `--system` value.  Custom modules are also looked up in the current directory.

    Raises ConfigurationError if the class cannot be imported or is not a subclass of `System`.
    """
    module, colon, attribute = _KNOWN.get(name, name).partition(":")
    if not colon:
        raise ConfigurationError(
            f'invalid value "{name}" for --system: expected {", ".join(_KNOWN)}, or module:Class for a custom system'
        )
    if name not in _KNOWN:
        here = str(Path.cwd())
        if here not in sys.path:
            sys.path.append(here)
    try:
        found = getattr(importlib.import_module(module), attribute)
    except (ImportError, AttributeError) as error:
        raise ConfigurationError(f'could not load --system "{name}": {error}') from error
    if not (isinstance(found, type) and issubclass(found, System)):
        raise ConfigurationError(f'--system "{name}" is not a subclass of bft_bench.systems.System')
    return found


def class_for(options: BenchOptions) -> type[System]:
    """Return the class of the system specified in `options`.

    Raises ConfigurationError if it cannot be found, or does not support the requested slow network or disk.
    """
    found = find(options.system)
    if options.is_slowed and not found.can_be_slowed:
        raise ConfigurationError(f"--system {options.system} does not support --network or --disk")
    return found


@contextlib.asynccontextmanager
async def started(options: BenchOptions, scratch: Path, step: Step = lambda _: None) -> AsyncIterator[System]:
    """Start the system specified in `options`, unless it is already running.  Raises BftError or OSError."""
    system: System
    if options.cluster is not None:
        system = ExistingCluster(options.cluster, options)
    else:
        step(f"starting {options.replicas} replicas" if options.system == PBFT else f"starting {options.system}")
        system = class_for(options)(scratch / "system", options)
        system.directory.mkdir()
    async with system.running():
        yield system
