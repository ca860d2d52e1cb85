"""Programs that tests need besides Python.  A test names them with `@pytest.mark.needs("node")`, a fixture with `need`.

Without the program the test is skipped.  With REQUIRE_PROGRAMS=1, as in `.ci/run` and `make release-check`, it fails.
"""

import os
import shutil
from pathlib import Path
from typing import Final, NoReturn

import pytest

REQUIRE: Final = "REQUIRE_PROGRAMS"


def need(*programs: str) -> None:
    """End the test unless all are installed.  Each is a name on PATH, or the absolute path of a file."""
    for program in programs:
        if not (Path(program).is_file() if program.startswith("/") else shutil.which(program)):
            skip_unless_required(f"{program} is not installed")


def skip_unless_required(reason: str) -> NoReturn:
    """End the test because this machine is missing something: skip it, or fail it under REQUIRE_PROGRAMS."""
    if os.environ.get(REQUIRE):
        pytest.fail(f"{reason}, and {REQUIRE} forbids skipping the test", pytrace=False)
    pytest.skip(reason)
