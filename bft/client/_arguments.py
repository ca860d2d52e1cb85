"""Checks the types of the SDK's arguments, so that an error names the argument instead of the SDK's internals."""

from types import UnionType
from typing import Final

_DATA: Final = (bytes, str, bytearray, memoryview)


def require_type(name: str, value: object, accepted: type | UnionType, expected: str) -> None:
    """Raise TypeError unless the argument `name` has an `accepted` type, which `expected` describes."""
    if not isinstance(value, accepted):
        raise TypeError(f"{name} must be {expected}, not {type(value).__name__}")


def require_data(name: str, value: object) -> None:
    """Raise TypeError unless the argument `name` can be a key or a value of the store."""
    if not isinstance(value, _DATA):
        raise TypeError(f"{name} must be bytes or str, not {type(value).__name__}: convert it with str or json.dumps")


def require_number(name: str, value: object, expected: str = "an integer") -> None:
    """Raise TypeError unless the argument `name` is a number of any type."""
    if not hasattr(value, "__float__"):  # much faster than `isinstance(value, SupportsFloat)`
        raise TypeError(f"{name} must be {expected}, not {type(value).__name__}")
