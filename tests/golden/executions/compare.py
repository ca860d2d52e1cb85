"""The recorded executions of each version of bft's rules.  As a program, compares all of them without pytest."""

import sys
from collections.abc import Callable, Iterator
from itertools import zip_longest
from pathlib import Path

from tests.golden.executions import key_value, refusals, typed
from tests.golden.files import GOLDEN

# The release that introduced each version of execution.  Its folder has the version's files.
RELEASE_OF_VERSION = {1: "0.1", 2: "0.2"}
RECORDINGS: dict[str, Callable[[int], Iterator[str]]] = {
    "execution.txt": key_value.lines,
    "work.txt": key_value.work_lines,
    "typed-execution.txt": typed.lines,
    "refusals.txt": refusals.lines,
}


def path_of(name: str, version: int) -> Path:
    return GOLDEN / RELEASE_OF_VERSION[version] / name


def record_missing() -> None:
    for version in RELEASE_OF_VERSION:
        for name, lines in RECORDINGS.items():
            if not (path := path_of(name, version)).exists():
                path.write_text("".join([f"{line}\n" for line in lines(version)]))


def difference(name: str, version: int) -> str | None:
    """The first line in which today's code differs from the recording; None if there is none."""
    path = path_of(name, version)
    for recorded, executed in zip_longest(path.read_text().splitlines(), RECORDINGS[name](version)):
        if recorded != executed:
            return f"{path.relative_to(GOLDEN)} has\n    {recorded}\nbut today's code gives\n    {executed}"
    return None


def main() -> int:
    found = [difference(name, version) for version in RELEASE_OF_VERSION for name in RECORDINGS]
    differences = [each for each in found if each is not None]
    verdict = "\n".join(differences) or "the same results and roots"
    sys.stdout.write(f"Python {sys.version_info.major}.{sys.version_info.minor}: {verdict}\n")
    return 1 if differences else 0


if __name__ == "__main__":
    sys.exit(main())
