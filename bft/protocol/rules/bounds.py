"""The allowed range of a setting."""

from typing import NamedTuple


class Bounds(NamedTuple):
    """The minimum and maximum value of a setting, both inclusive."""

    floor: int
    ceiling: int

    def admits(self, value: int) -> bool:
        return self.floor <= value <= self.ceiling

    def __str__(self) -> str:
        return f"from {self.floor} to {self.ceiling}"
