#!/usr/bin/env bash
# With ascending keys LMDB leaves one row out of each page, so a page that holds two rows gets one.
#
# When a row does not fit behind the last row of a page, `mdb_page_split` moves the last old row to the new page too.  With small rows
# nobody notices.  Rows of a third to a half of a page end up alone, and take more space than in random order.  Only `append=True`
# fills the pages, and that works only for a key after all other keys of the table.
#
# Seen on 2026-12-28 with Python 3.11 and py-lmdb 3.0.0 (LMDB 0.9.36), 10,000 values of 1,400 bytes and pages of 4,096:
#     rows in a page: ascending 1.0, random 1.5, appended 2.0
set -euo pipefail
cd "$(mktemp -d)"
trap 'rm -rf "$PWD"' EXIT

cat > fill.py << 'PYTHON'
import random

import lmdb


def rows_in_a_page(name, numbers, append=False):
    with lmdb.open(name, map_size=1 << 30, sync=False) as environment:
        with environment.begin(write=True) as transaction:
            for number in numbers:
                transaction.put(b"%08d" % number, bytes(1400), append=append)
        return f"{name} {len(numbers) / environment.stat()['leaf_pages']:.1f}"


numbers = range(10_000)
shuffled = random.Random(0).sample(numbers, len(numbers))
found = rows_in_a_page("ascending", numbers), rows_in_a_page("random", shuffled), rows_in_a_page("appended", numbers, True)
print("rows in a page:", ", ".join(found))
PYTHON

python3 -m venv .venv
.venv/bin/pip install --quiet --disable-pip-version-check lmdb==3.0.0
said=$(.venv/bin/python fill.py)
echo "$said"
[ "$said" = "rows in a page: ascending 1.0, random 1.5, appended 2.0" ]
