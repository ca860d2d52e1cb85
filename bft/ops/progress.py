"""The callbacks through which a long operation reports progress."""

from collections.abc import Callable
from typing import TypeAlias

Report: TypeAlias = Callable[[str], None]  # gets text for a person
# Gets the replica that sends the state, the nodes received, the nodes known to be missing, and the bytes read.
TransferProgress: TypeAlias = Callable[[int, int, int, int], None]


def ignore(*_: object) -> None:
    """The callback of a caller that does not want to be told."""
