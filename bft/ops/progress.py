"""How a long operation tells its caller what it is doing."""

from collections.abc import Callable
from typing import TypeAlias

Report: TypeAlias = Callable[[str], None]  # gets text for a person


def ignore(*_: object) -> None:
    """The callback of a caller that does not want to be told."""
