"""Builds the records of a history."""

from bft_bench.load.operations import NO_REVISION, OPERATION, Fate


def put(number: int, begin: int, end: int, revision: int = NO_REVISION, fate: Fate = Fate.DONE, key: int = 1) -> bytes:
    return OPERATION.pack(key, True, fate, number, revision, begin, end)


def get(found: int, begin: int, end: int, key: int = 1) -> bytes:
    return OPERATION.pack(key, False, Fate.DONE, found, NO_REVISION, begin, end)
