"""Classifies modules by who wrote them, because a logger may read the clock and an operation may not."""

import sys
from enum import Enum, auto
from pathlib import Path
from types import FrameType
from typing import Final

from bft.protocol.contract.state_machine import StateMachine

# These produce output for people, or load code.  Time zones are left to the release check, because Python caches them.
_TOOLS: Final = (
    *("logging", "warnings", "_py_warnings", "traceback", "linecache", "inspect", "structlog", "loguru", "rich"),
    *("pdb", "bdb", "ipdb", "pudb", "debugpy", "pydevd", "icecream", "_pytest", "unittest"),
    *("opentelemetry", "prometheus_client", "sentry_sdk"),
    *("importlib._bootstrap", "zoneinfo"),
)
_CLIENT_LIBRARIES: Final = ("bft.client", "bft.sealing", "bft.sync")


class Origin(Enum):
    """The source of a module."""

    AUTHOR = auto()
    FRAMEWORK = auto()
    PYTHON = auto()
    LIBRARY = auto()
    TOOL = auto()


class Origins(dict[str, Origin]):
    """Maps the name of any module to its origin, from the point of view of one service."""

    def __init__(self, service: type[StateMachine]) -> None:
        modules = [each.__module__ for each in service.__mro__ if issubclass(each, StateMachine)]
        self.packages: Final = {each.partition(".")[0] for each in modules} - {"bft"}

    def __missing__(self, module: str) -> Origin:
        self[module] = self._classify(module)
        return self[module]

    def _classify(self, module: str) -> Origin:
        package = module.partition(".")[0]
        if package in self.packages:
            return Origin.AUTHOR
        if _is_within(module, _TOOLS):
            return Origin.TOOL
        if _is_within(module, _CLIENT_LIBRARIES):
            return Origin.LIBRARY
        if package in ("bft", "bft_crypto"):
            return Origin.FRAMEWORK
        file = getattr(sys.modules.get(module), "__file__", None)
        if file is None or package in sys.stdlib_module_names:
            return Origin.PYTHON
        return Origin.LIBRARY if is_installed(Path(file)) else Origin.AUTHOR


def _is_within(module: str, packages: tuple[str, ...]) -> bool:
    return any(module == each or module.startswith(f"{each}.") for each in packages)


def is_installed(path: Path) -> bool:
    """Return whether a file belongs to an installed library."""
    return "site-packages" in path.parts or "dist-packages" in path.parts


def module_of(frame: FrameType) -> str:
    """Return the name of the module whose code a frame executes."""
    return frame.f_globals.get("__name__") or ""
