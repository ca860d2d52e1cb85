#!/usr/bin/env bash
# Once its free pages are scattered, LMDB takes many times as long for a large value, and the file grows although half of it is free.
#
# A value of several pages needs them in a row.  `mdb_page_alloc` reads the records of free pages one by one, and searches all pages that it
# has so far after each record.  It finds no run, appends to the file, and begins anew in the next transaction.
#
# Seen on 2026-12-28 with Python 3.11 and py-lmdb 3.0.0 (LMDB 0.9.36), eight values of 900 kB after 100,000 of 200,000 rows were deleted:
#     more than 3 times the CPU time: True; the file grew: True
# Needs 900 MB of disk.
set -euo pipefail
cd "$(mktemp -d)"
trap 'rm -rf "$PWD"' EXIT

cat > free.py << 'PYTHON'
import os
import sys
import time

import lmdb

environment = lmdb.open("db", map_size=1 << 32, sync=False)


def write(numbers, value):
    with environment.begin(write=True) as transaction:
        began = time.process_time()
        for number in numbers:
            transaction.put(b"%08d" % number, value) if value else transaction.delete(b"%08d" % number)
        return time.process_time() - began


def eight_large_values(first):
    return min(write(range(each, each + 8), bytes(900_000)) for each in range(first, first + 24, 8))


before = eight_large_values(1_000_000)
for first in range(0, 200_000, 1000):
    write(range(first, first + 1000), bytes(3000))
for first in range(0, 200_000, 1000):
    write(range(first, first + 1000, 2), None)
size = os.path.getsize("db/data.mdb")
after = eight_large_values(2_000_000)
print(f"{before * 1e3:.1f} ms before, {after * 1e3:.1f} ms after", file=sys.stderr)
print(f"more than 3 times the CPU time: {after > 3 * before}; the file grew: {os.path.getsize('db/data.mdb') > size + 20e6}")
PYTHON

python3 -m venv .venv
.venv/bin/pip install --quiet --disable-pip-version-check lmdb==3.0.0
said=$(.venv/bin/python free.py)
echo "$said"
[ "$said" = "more than 3 times the CPU time: True; the file grew: True" ]
