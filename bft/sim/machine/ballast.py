"""Ballast: entries that are invisible to clients and give a simulated state the shape of a large one.

The clients' short keys fill only a few leaves.  Ballast keys are so long that a node holds only eight, so a hundred
keys produce a tree with three levels.  Each batch writes or deletes some neighbouring keys, which makes nodes split and
disappear.

With ballast, the clients also write long values to one key, and the history is so short that its entries are removed
during a run, both by age and by size.

*Churn* is a cheaper kind of ballast for runs with small nodes (`bft.sim.small_limits`), where a few short keys suffice.
"""

import random
from typing import Final

from bft.state.keyspace import KeySpace

PREFIX: Final = b"~"  # no key of the service starts with this
SHORT_HISTORY: Final = {"history_seconds": 1, "history_bytes": 5_000}  # options of the service
KEY_OF_LONG_VALUES: Final = b"key-0"
LONG_VALUE_BYTES: Final = 600
_PADDING: Final = bytes(480)  # before the number, so that the keys in inner nodes are long too
_KEYS: Final = 120
_NEIGHBOURS_MAX: Final = 10
_DELETION_CHANCE: Final = 0.2
_VALUES: Final = (b"", b"short", b"long" * 150, b"longer" * 150)  # few, so that a dropped block may come back
# With small nodes, every fourth of these keys counts as long.
_CHURN_PADDINGS: Final = (0, 33, 66, 99) * 4  # bytes
_CHURN_KEYS: Final = [PREFIX + b"%02d" % number + b"-" * padding for number, padding in enumerate(_CHURN_PADDINGS)]
_CHURN_OPERATIONS: Final = 6  # in each batch
_USUAL_LENGTH: Final = 4  # a value that keeps its length makes its key hot
_CHURN_LENGTHS: Final = (*[_USUAL_LENGTH] * 12, 0, 40, 201, 201, None, None)  # None deletes the keys


def change(store: KeySpace, seq: int) -> None:
    """Apply the ballast writes of batch `seq`, which are the same at every replica.  Batch 1 writes all keys."""
    chance = random.Random(seq)
    first = chance.randrange(_KEYS)
    numbers = range(_KEYS) if seq == 1 else range(first, first + chance.randint(1, _NEIGHBOURS_MAX))
    is_deletion = seq > 1 and chance.random() < _DELETION_CHANCE
    store.begin()
    for number in numbers:
        key = PREFIX + _PADDING + bytes((number % _KEYS,))
        if is_deletion:
            store.delete(key)
        else:
            store.put(key, chance.choice(_VALUES))
    store.commit()


def churn(store: KeySpace, seed: int, seq: int) -> None:
    """Read, overwrite and delete some short neighbouring keys in batch `seq`, in the same way at every replica."""
    if seq == 1:
        store.begin()
        for key in _CHURN_KEYS:
            store.put(key, bytes(_USUAL_LENGTH))
        store.commit()
    chance = random.Random(f"churn {seed} {seq}")
    first = chance.randrange(len(_CHURN_KEYS))
    extra_size = seq % 2  # a write may also change only the accounted size
    for _ in range(_CHURN_OPERATIONS):
        if chance.random() < 0.2:
            extra_size = 1 - extra_size
        keys = _CHURN_KEYS[first : first + chance.randint(1, 6)]
        length = chance.choice(_CHURN_LENGTHS)
        if length is None and chance.random() < 0.3:  # enough to remove whole subtrees
            keys = _CHURN_KEYS[first // 2 :]
        store.begin()
        for key in keys:
            store.get(key)
            if length is None:
                store.delete(key)
            else:
                store.put(key, chance.choice((b"x", b"y")) * length, counts_as=length + extra_size)
        store.commit()
    store.begin()
    low, high = sorted(chance.sample(_CHURN_KEYS, 2))
    list(store.range(low, high, reverse=chance.random() < 0.5))
    store.count(low, high)
    store.commit()
