"""The recorded executions of each version of bft's rules.  As a program, compares all of them without pytest."""

import sys
from collections.abc import Callable, Iterator
from itertools import zip_longest
from pathlib import Path
from typing import NamedTuple

from tests.golden.executions import (
    alterations,
    bans,
    closed_service,
    closed_sessions,
    confined,
    cutoffs,
    deadlines,
    depot_history,
    depths,
    field_order,
    forwarding,
    key_directory,
    key_value,
    large_store,
    long_audit_trail,
    own_prices,
    refusals,
    repeated_calls,
    subscribers,
    table_reads,
    typed,
    upgrades,
    user_roles,
    whole_ranges,
)
from tests.golden.files import GOLDEN, release_order


class Recording(NamedTuple):
    lines: Callable[[int], Iterator[str]]  # executes the history under a version of execution
    since: str  # the release that first recorded it


PYTHON = f"{sys.version_info.major}.{sys.version_info.minor}"
# The release that introduced each version of execution.  Its folder has the version's files.
RELEASE_OF_VERSION = {3: "0.3", 4: "0.4", 5: "0.5", 6: "0.6", 7: "0.7"}
RECORDINGS = {
    "execution.txt": Recording(key_value.lines, since="0.1"),
    "work.txt": Recording(key_value.work_lines, since="0.1"),
    "typed-execution.txt": Recording(typed.lines, since="0.1"),
    "refusals.txt": Recording(refusals.lines, since="0.1"),
    "large-store.txt": Recording(large_store.lines, since="0.2"),
    "depot.txt": Recording(depot_history.lines, since="0.2"),
    "deadlines.txt": Recording(deadlines.lines, since="0.3"),
    "user_roles.txt": Recording(user_roles.lines, since="0.3"),
    "key_directory.txt": Recording(key_directory.lines, since="0.3"),
    "cutoffs.txt": Recording(cutoffs.lines, since="0.3"),
    "table_reads.txt": Recording(table_reads.lines, since="0.3"),
    "subscribers.txt": Recording(subscribers.lines, since="0.4"),
    "upgrades.txt": Recording(upgrades.lines, since="0.5"),
    "closed_sessions.txt": Recording(closed_sessions.lines, since="0.5"),
    "field_order.txt": Recording(field_order.lines, since="0.5"),
    "long_audit_trail.txt": Recording(long_audit_trail.lines, since="0.6"),
    "alterations.txt": Recording(alterations.lines, since="0.6"),
    "bans.txt": Recording(bans.lines, since="0.6"),
    "whole_ranges.txt": Recording(whole_ranges.lines, since="0.6"),
    "closed_service.txt": Recording(closed_service.lines, since="0.6"),
    "repeated_calls.txt": Recording(repeated_calls.lines, since="0.6"),
    "confined.txt": Recording(confined.lines, since="0.6"),
    "own_prices.txt": Recording(own_prices.lines, since="0.7"),
    f"depths/python-{PYTHON}.txt": Recording(depths.lines, since="0.2"),
    f"depths/forwarding-python-{PYTHON}.txt": Recording(forwarding.lines, since="0.7"),
}


def path_of(name: str, version: int) -> Path:
    """A history that is newer than the version of execution is in the folder of the release that recorded it."""
    introduced = RELEASE_OF_VERSION[version]
    recorded = RECORDINGS[name].since
    if release_order(recorded) > release_order(introduced):
        return GOLDEN / recorded / f"version-{version}" / name
    return GOLDEN / introduced / name


def record_missing() -> None:
    for version in RELEASE_OF_VERSION:
        for name, recording in RECORDINGS.items():
            if not (path := path_of(name, version)).exists():
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_text("".join([f"{line}\n" for line in recording.lines(version)]))


def difference(name: str, version: int) -> str | None:
    """The first line in which today's code differs from the recording; None if there is none."""
    path = path_of(name, version)
    if not path.exists():
        return f"{path.relative_to(GOLDEN)} is missing: run `make test-pythons OTHER_PYTHON={PYTHON} ARGS=--record`"
    pairs = zip_longest(path.read_text().splitlines(), RECORDINGS[name].lines(version))
    for number, (recorded, executed) in enumerate(pairs, 1):
        if recorded != executed:
            return f"{path.relative_to(GOLDEN)}:{number} has\n    {recorded}\nbut today's code gives\n    {executed}"
    return None


def main() -> int:
    if sys.argv[1:] == ["--record"]:
        record_missing()
    found = [difference(name, version) for version in RELEASE_OF_VERSION for name in RECORDINGS]
    differences = [each for each in found if each is not None]
    verdict = "\n".join(differences) or "the same results, roots and depths"
    sys.stdout.write(f"Python {PYTHON}: {verdict}\n")
    return 1 if differences else 0


if __name__ == "__main__":
    sys.exit(main())
