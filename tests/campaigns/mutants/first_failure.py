"""A pytest plugin for `make mutants`: prints the first test that catches the mutant, and stops."""

from typing import Any, Final

import pytest

CAUGHT_BY: Final = "caught by: "
_BROKEN: Final = (NameError, AttributeError, ImportError, SyntaxError)


def is_broken_code(error: BaseException) -> bool:
    """Whether the error, or its cause, shows only that the mutant no longer fits the code around it."""
    if isinstance(error, BaseExceptionGroup):
        return all(map(is_broken_code, error.exceptions))
    return isinstance(error, _BROKEN) or (error.__cause__ is not None and is_broken_code(error.__cause__))


def is_timeout(error: BaseException) -> bool:
    """Whether pytest-timeout ended the test.  That proves nothing, because a busy machine can cause it too."""
    return "from pytest-timeout" in str(error)


def pytest_exception_interact(node: pytest.Item | pytest.Collector, call: pytest.CallInfo[Any]) -> None:
    if call.excinfo is None:
        return
    error = call.excinfo.value
    if not is_broken_code(error) and not is_timeout(error):
        pytest.exit(f"{CAUGHT_BY}{node.nodeid}", returncode=pytest.ExitCode.TESTS_FAILED)
