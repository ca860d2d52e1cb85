#!/usr/bin/env bash
# `lmdb.verify` calls a sound file corrupt when a large value became smaller within the transaction that wrote it.
#
# LMDB overwrites such a value in place and keeps all of its pages.  The verifier expects exactly as many pages as the value needs, and
# reports a wrong page header, a wrong counter and a leak.  A program need not put a key twice to meet this: LMDB shrinks the records
# of its own list of free pages in the same way.  So do not discard a file on the verifier's word alone.
#
# Seen on 2026-12-26 with Python 3.11 and py-lmdb 3.0.0 (LMDB 0.9.36), a value of 20,000 bytes that is replaced by 5,000:
#     main DB: overflow page 3 header mp_pages 5 != OVPAGES(5000)=2
set -euo pipefail
cd "$(mktemp -d)"
trap 'rm -rf "$PWD"' EXIT

cat > shrink.py << 'PYTHON'
import lmdb
from lmdb import verify

with lmdb.open("db") as environment:
    with environment.begin(write=True) as transaction:
        transaction.put(b"key", bytes(20_000))
        transaction.put(b"key", bytes(5_000))
    with environment.begin() as transaction:
        assert transaction.get(b"key") == bytes(5_000)
print(*verify.verify("db"), sep="\n")
PYTHON

python3 -m venv .venv
.venv/bin/pip install --quiet --disable-pip-version-check lmdb==3.0.0
said=$(.venv/bin/python shrink.py)
echo "$said"
[[ "$said" == *"header mp_pages 5 != OVPAGES(5000)=2"* ]]
