"""A history of transactions with ranges that have no limit, which versions 3 to 5 refuse as malformed."""

from collections.abc import Iterator

from msgpack import packb

from bft import kv
from bft.kv import Opcode, Put
from tests.helpers.execution.transcript import Transcript

_WRITE = [Opcode.PUT, b"k0001", b"written"]
_SHORT = [Opcode.RANGE, b"k", b"l", None]
_LONG = [Opcode.RANGE, b"v", b"w", None]
_OPERATIONS = {
    "more than a page, after a write": [Opcode.TXN, [], [_WRITE, _SHORT], []],
    "counted keys at an old revision": [Opcode.TXN, [], [[*_SHORT, 3, 0, True, True]], []],
    "in a nested transaction": [Opcode.TXN, [], [[Opcode.TXN]], [], [[[], [_SHORT], []]]],
    "in the other branch": [Opcode.TXN, [], [_WRITE], [_SHORT]],
    "more bytes than a page": [Opcode.TXN, [], [_LONG], []],
    "too many bytes": [Opcode.TXN, [], [_WRITE, _LONG, _LONG], []],
    "too much work": [Opcode.TXN, [], [_WRITE, *[_SHORT] * 15], []],
    "outside a transaction": _SHORT,
}


def lines(version: int) -> Iterator[str]:
    script = Transcript(kv.KeyValue(), version)
    script.step("a session opens", script.register("ada"))
    puts = [Put(b"k%04d" % number, b"") for number in range(1200)]
    script.send("short values", *[kv.encode_txn((), puts[at : at + 200]) for at in range(0, len(puts), 200)])
    for key in (b"v1", b"v2", b"v3"):
        script.send("a long value", kv.encode_put(key, bytes(400_000)))
    for subject, operation in _OPERATIONS.items():
        script.send(subject, packb(operation))
    script.send("as a query", packb([Opcode.TXN, [], [_SHORT], []]), is_query=True)
    return iter(script.lines)
