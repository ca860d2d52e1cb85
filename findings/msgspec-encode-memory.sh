#!/usr/bin/env bash
# The bytes that msgspec encodes take up to half as much memory again as their length, and `sys.getsizeof` does not show it.
#
# The encoder grows its buffer by half, and returns that buffer as a `bytes` object with a shorter length.  msgpack returns a copy of the right size.
# So a cache or a queue that bounds its memory by the lengths of encoded values holds more than its bound.
# Way out: copy what is kept for long, with `bytes(memoryview(encoded))`.  `bytes(encoded)` and `encoded[:]` return the same object.
#
# Seen on 2026-12-25 with Python 3.11, msgspec 0.23.0 and msgpack 1.1.2, 10,000 values of 1,000 bytes, memory in percent of `sys.getsizeof`:
#     msgpack 101        msgspec 149        msgspec with bytes() 149        msgspec with a copy 101
set -euo pipefail
cd "$(mktemp -d)"
trap 'rm -rf "$PWD"' EXIT

cat > held.py << 'PYTHON'
import sys
import tracemalloc

import msgpack
from msgspec.msgpack import encode


def percent(write):
    value = (1, bytes(1000))
    tracemalloc.start()
    kept = [write(value) for _ in range(10_000)]
    held, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    return round(100 * held / sum(map(sys.getsizeof, kept)))


found = {
    "msgpack": percent(msgpack.packb),
    "msgspec": percent(encode),
    "msgspec with bytes()": percent(lambda value: bytes(encode(value))),
    "msgspec with a copy": percent(lambda value: bytes(memoryview(encode(value)))),
}
print(found)
sys.exit([share > 140 for share in found.values()] != [False, True, True, False])
PYTHON

python3 -m venv .venv
.venv/bin/pip install --quiet --disable-pip-version-check msgspec==0.23.0 msgpack==1.1.2
.venv/bin/python held.py
