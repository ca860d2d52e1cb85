"""The floor and the ceiling of a setting."""

from typing import NamedTuple


class Bounds(NamedTuple):
    """The values that a setting may be given."""

    floor: int
    ceiling: int

    def admits(self, value: int) -> bool:
        return self.floor <= value <= self.ceiling

    def __str__(self) -> str:
        return f"from {self.floor} to {self.ceiling}"
