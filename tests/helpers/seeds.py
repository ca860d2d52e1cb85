"""Choose which seeds of a test always run."""

from typing import Any

import pytest


def some_of(count: int, *, always: int | None = None) -> list[Any]:
    """Parameters 0 to count - 1: the first ones, by default half, always run, and the others with the slow tests."""
    if always is None:
        always = (count + 1) // 2
    return [seed if seed < always else pytest.param(seed, marks=pytest.mark.slow) for seed in range(count)]
