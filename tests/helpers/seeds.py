"""Choose which seeds of a test always run."""

from typing import Any

import pytest


def some_of(count: int) -> list[Any]:
    """Parameters 0 to count - 1: the first half always run, the others with the slow tests."""
    always = (count + 1) // 2
    return [seed if seed < always else pytest.param(seed, marks=pytest.mark.slow) for seed in range(count)]
