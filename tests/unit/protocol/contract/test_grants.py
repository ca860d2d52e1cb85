"""Permissions grant exactly their keys, however the permissions overlap."""

from itertools import product

from bft.service import Grants

KEYS = [b"", b"a", b"a\0", b"b", b"c"]
RANGES = [(start, end) for start in KEYS for end in (*KEYS, None) if end is None or start < end]


def keys_in(start, end):
    return {key for key in KEYS if start <= key and (end is None or key < end)}


def test_a_range_is_granted_exactly_when_all_its_keys_are_permitted():
    for permitted in product(RANGES, repeat=2):
        grants = Grants("ada", frozenset(), [(keys, "write") for keys in permitted])
        granted = keys_in(*permitted[0]) | keys_in(*permitted[1])
        assert {key for key in KEYS if grants.around("write", key)} == granted, permitted
        for start, end in RANGES:
            assert grants.may("write", start, end) == (keys_in(start, end) <= granted), (permitted, start, end)
