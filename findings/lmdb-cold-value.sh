#!/usr/bin/env bash
# With `readahead=False`, one `get` of a value that is not in the page cache waits for the disk once for each page of the value.
#
# The option is the documented advice for a database that is larger than the memory.  It applies MADV_RANDOM to the whole map.  py-lmdb knows
# where the value lies and how long it is, but touches its pages one by one (`preload`), also with `buffers=True`.  So the caller has no
# chance to ask for the value in one read.
#
# Seen on 2026-12-28 with Python 3.11, py-lmdb 3.0.0 (LMDB 0.9.36) and ext4, a value of 1 MiB, before any byte of it is used:
#     more than 200 waits without readahead: True; fewer than 25 with it: True
# Needs Linux, and a temporary folder on a disk.
set -euo pipefail
cd "$(mktemp -d)"
trap 'rm -rf "$PWD"' EXIT

cat > cold.py << 'PYTHON'
import os
import resource

import lmdb

with lmdb.open("db", map_size=1 << 30) as environment, environment.begin(write=True) as transaction:
    transaction.put(b"key", os.urandom(1 << 20))


def waits(readahead):
    with open("db/data.mdb", "rb") as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    with lmdb.open("db", readahead=readahead) as environment, environment.begin(buffers=True) as transaction:
        before = resource.getrusage(resource.RUSAGE_SELF).ru_majflt
        transaction.get(b"key")
        return resource.getrusage(resource.RUSAGE_SELF).ru_majflt - before


print(f"more than 200 waits without readahead: {waits(False) > 200}; fewer than 25 with it: {waits(True) < 25}")
PYTHON

python3 -m venv .venv
.venv/bin/pip install --quiet --disable-pip-version-check lmdb==3.0.0
said=$(.venv/bin/python cold.py)
echo "$said"
[ "$said" = "more than 200 waits without readahead: True; fewer than 25 with it: True" ]
