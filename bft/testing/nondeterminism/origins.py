"""Classifies modules for one service, because a logger may read the clock and an operation may not."""

import sys
from types import FrameType
from typing import Final

from bft.protocol.contract.authorship import Origin, origin_of
from bft.protocol.contract.state_machine import StateMachine

# These produce output for people, or load code.  Time zones are left to the release check, because Python caches them.
_TOOLS: Final = (
    *("logging", "warnings", "_py_warnings", "traceback", "linecache", "inspect", "structlog", "loguru", "rich"),
    *("pdb", "bdb", "ipdb", "pudb", "debugpy", "pydevd", "icecream", "_pytest", "unittest"),
    *("opentelemetry", "prometheus_client", "sentry_sdk"),
    *("importlib._bootstrap", "zoneinfo"),
)
_CLIENT_LIBRARIES: Final = ("bft.client", "bft.sealing", "bft.sync")


class Origins(dict[str, Origin | None]):
    """Maps the name of any module to its origin, or to None for a tool, whose work is not observed."""

    def __init__(self, service: type[StateMachine]) -> None:
        modules = [each.__module__ for each in service.__mro__ if issubclass(each, StateMachine)]
        self.packages: Final = {each.partition(".")[0] for each in modules} - {"bft"}

    def __missing__(self, module: str) -> Origin | None:
        self[module] = self._classify(module)
        return self[module]

    def _classify(self, module: str) -> Origin | None:
        package = module.partition(".")[0]
        if package in self.packages:
            return Origin.AUTHOR
        if _is_within(module, _TOOLS):
            return None
        if _is_within(module, _CLIENT_LIBRARIES):
            return Origin.LIBRARY
        file = getattr(sys.modules.get(module), "__file__", None)
        return Origin.PYTHON if file is None else origin_of(file)


def _is_within(module: str, packages: tuple[str, ...]) -> bool:
    return any(module == each or module.startswith(f"{each}.") for each in packages)


def module_of(frame: FrameType) -> str:
    """Return the name of the module whose code a frame executes."""
    return frame.f_globals.get("__name__") or ""
