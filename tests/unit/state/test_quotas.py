"""Quotas find the prefixes that cover a key without examining the others."""

import random
from itertools import product

from bft.state.quotas import Quotas, Usage

KEYS = [bytes(letters) for length in range(5) for letters in product(b"\x00a\xff", repeat=length)]


def empty_quotas(prefixes: list[bytes]) -> Quotas:
    return Quotas(dict.fromkeys(prefixes, (0, None)), dict.fromkeys(prefixes, Usage(0, 0)))


def test_a_key_counts_towards_exactly_the_prefixes_that_it_starts_with():
    chance = random.Random(0)
    for size in range(40):
        prefixes = chance.sample(KEYS, size)
        for key in KEYS:
            quotas = empty_quotas(prefixes)
            expected = {prefix for prefix in prefixes if key.startswith(prefix)}
            assert quotas.count(key, 1, 1) == len(expected)
            assert {prefix for prefix, used, _ in quotas if used.keys} == expected


def test_the_outermost_exceeded_quota_is_reported():
    """The prefix is part of the refusal, and therefore of the replicated result."""
    quotas = empty_quotas([b"abc", b"a", b"ab"])
    quotas.count(b"abcd", 1, 1)
    assert quotas.exceeded is not None
    assert quotas.exceeded.prefix == b"a"


def test_writing_to_a_copy_does_not_change_the_original():
    original = empty_quotas([b"a"])
    original.copy().count(b"a", 1, 1)
    assert [used for _, used, _ in original] == [Usage(0, 0)]
    assert original.exceeded is None
