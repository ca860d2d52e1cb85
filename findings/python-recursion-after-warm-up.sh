#!/usr/bin/env bash
# Under Python 3.11 a pure function raises RecursionError for an argument, and later in the same process returns for the same argument.
#
# A call of `len` counts against the recursion limit until the interpreter has specialised the calling code, and no longer afterwards.  So at the
# boundary a replica that has just started refuses an operation that the other replicas execute.  3.14 does not count the call at any time.
# Way out: bound the depth yourself, well below the limit.
#
# Seen on 2026-12-28 with conda-forge's Pythons (needs micromamba), at a limit of 100 and a depth of 96:
#                 first call       after 1000 shallow calls
#     3.11.7      RecursionError   returns
#     3.14.8      returns          returns
set -euo pipefail
cd "$(mktemp -d)"
trap 'rm -rf "$PWD"' EXIT

cat > depth.py << 'PYTHON'
import sys


def leaf(text):
    return len(text)


def descend(depth):
    return descend(depth - 1) if depth else leaf("ab")


def attempt():
    try:
        descend(96)
    except RecursionError:
        return "RecursionError"
    return "returns"


sys.setrecursionlimit(100)
first = attempt()
for _ in range(1000):
    descend(1)
print(first, attempt())
PYTHON

outcomes() { # VERSION
    micromamba create --yes --quiet --prefix "$PWD/$1" --override-channels --channel conda-forge "python=$1" > /dev/null
    "$1/bin/python" depth.py
}

old=$(outcomes 3.11.7)
new=$(outcomes 3.14.8)
printf '3.11.7: %s\n3.14.8: %s\n' "$old" "$new"
[ "$old" = "RecursionError returns" ] && [ "$new" = "returns returns" ]
