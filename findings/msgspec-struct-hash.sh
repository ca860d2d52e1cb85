#!/usr/bin/env bash
# A set of frozen msgspec structs has another order in each process, even with PYTHONHASHSEED fixed and only numbers as fields.
#
# A frozen dataclass hashes its fields alone, so the same program gives the same order every time.  The hash of a struct also depends on where its
# class lies in memory, which Linux chooses anew at each start.  So a replica or a seeded simulator that walks through a set stops being
# repeatable when its dataclasses become structs.  Without address randomisation (`setarch -R`) the order is the same again.
# Way out: sort the set, or keep the structs as the keys of a dict.
#
# Seen on 2026-12-25 with Python 3.11 and msgspec 0.23.0, ten processes with PYTHONHASHSEED=0, a set of twenty:
#     dataclass: 1 order        struct: 10 orders        struct without address randomisation: 1 order
set -euo pipefail
cd "$(mktemp -d)"
trap 'rm -rf "$PWD"' EXIT

cat > order.py << 'PYTHON'
import sys
from dataclasses import dataclass

from msgspec import Struct


@dataclass(frozen=True)
class Plain:
    number: int


class Compiled(Struct, frozen=True):
    number: int


kind = {"dataclass": Plain, "struct": Compiled}[sys.argv[1]]
print([each.number for each in {kind(number) for number in range(20)}])
PYTHON

python3 -m venv .venv
.venv/bin/pip install --quiet --disable-pip-version-check msgspec==0.23.0

orders() { # KIND [WRAPPER...]: how many different orders ten processes print
    for _ in $(seq 10); do PYTHONHASHSEED=0 "${@:2}" .venv/bin/python order.py "$1"; done | sort -u | wc -l
}

dataclass=$(orders dataclass)
struct=$(orders struct)
fixed=$(orders struct setarch -R)
echo "orders in ten processes: dataclass $dataclass, struct $struct, struct without address randomisation $fixed"
[ "$dataclass" = 1 ] && [ "$struct" -gt 1 ] && [ "$fixed" = 1 ]
