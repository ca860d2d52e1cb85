#!/usr/bin/env bash
# Three calls of the standard library return other values under Python 3.14 than under 3.11, without an error or a warning.
#
# b64decode stopped at the first padding and now reads on.  sorted() of sets, which have no total order, returns another order.  \B now matches the empty text.
# So a replicated service that replays its log under a newer Python, or runs beside a replica with one, computes another state.
# Way out: pass validate=True and check the length, sort with a key, and run all replicas with one Python.
#
# Seen on 2026-12-27 with conda-forge's Pythons (needs micromamba):
#                 b64decode("YQ==YQ==")   sorted([{1, 2}, {1}, {3}, set()])   re.search(r"\B", "")
#     3.11.7      b'a'                    [set(), {1}, {1, 2}, {3}]           no match
#     3.14.8      b'a\x06\x10'            [set(), {1}, {3}, {1, 2}]           a match
set -euo pipefail
cd "$(mktemp -d)"
trap 'rm -rf "$PWD"' EXIT

cat > values.py << 'PYTHON'
import base64
import re

print(base64.b64decode("YQ==YQ=="), sorted([{1, 2}, {1}, {3}, set()]), bool(re.search(r"\B", "")))
PYTHON

values() { # VERSION
    micromamba create --yes --quiet --prefix "$PWD/$1" --override-channels --channel conda-forge "python=$1" > /dev/null
    "$1/bin/python" -W error values.py
}

old=$(values 3.11.7)
new=$(values 3.14.8)
printf '3.11.7: %s\n3.14.8: %s\n' "$old" "$new"
[ "$old" = "b'a' [set(), {1}, {1, 2}, {3}] False" ] && [ "$new" = "b'a\x06\x10' [set(), {1}, {3}, {1, 2}] True" ]
