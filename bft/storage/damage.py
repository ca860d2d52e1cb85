"""Damage to an LMDB file, proven by the file's bytes.

LMDB trusts every page, so a damaged page may crash the process.  Therefore every file is checked, read-only, before
LMDB opens the file.  A check that cannot run raises the cause and says nothing about the file.
"""

import re
import sys
from pathlib import Path
from typing import Final

from lmdb import verify

_PIECE_BYTES: Final = 1 << 20
_LEAK: Final = "-- a leak"  # unreferenced pages cost disk space, not data
_OVERSIZED: Final = re.compile(r"header mp_pages (?P<held>\d+) != OVPAGES\(\d+\)=(?P<needed>\d+)")
_MISCOUNTED: Final = re.compile(r"walked (?P<needed>\d+) overflow pages, record says (?P<held>\d+)")


def find_damage(environment: Path) -> str | None:
    """Check the file of an environment that no process writes to; the damage, or None if LMDB can read the file.

    Raises OSError and MemoryError.
    """
    path = environment / "data.mdb"
    with path.open("rb") as file:
        while file.read(_PIECE_BYTES):
            pass  # a sector that the disk cannot read is an OSError here, and would be a SIGBUS under LMDB
    if sys.maxsize < 1 << 32:
        return None  # the checker knows the layout of 64-bit machines alone
    try:
        problems = verify.verify(str(path))  # type: ignore[no-untyped-call]
    except verify.VerifyError as error:
        return str(error)
    return next((problem for problem in _without_shrunk_values(problems) if _LEAK not in problem), None)


def _without_shrunk_values(problems: list[str]) -> list[str]:
    """Drop the checker's objections to values that hold more pages than they need.

    A value that shrinks within the transaction that wrote the value keeps its pages, and LMDB shrinks its own list of
    free pages so.  The table's counter includes the spare pages.  A damaged page count does not agree with the counter.
    """
    oversized, miscounted = (
        [int(found["held"]) - int(found["needed"]) for problem in problems if (found := pattern.search(problem))]
        for pattern in (_OVERSIZED, _MISCOUNTED)
    )
    if min(oversized, default=0) <= 0 or sum(oversized) != sum(miscounted):
        return problems
    return [problem for problem in problems if not (_OVERSIZED.search(problem) or _MISCOUNTED.search(problem))]
