#!/usr/bin/env bash
# msgspec leaves a field out when it encodes a dataclass that it has decoded itself, so equal values get different bytes.
#
# If the input lacks a field that has a default, the decoder does not set the field: the class attribute supplies the value.  The encoder reads
# only the instance's __dict__, and skips what is not there.  The two objects compare equal and print alike, and order="deterministic" does not help.
# So a digest or a signature of the encoding depends on where the value came from, and a reader in another language misses the field.
# Way out: @dataclass(slots=True), or a msgspec.Struct.
#
# Seen on 2026-12-28 with Python 3.11 and 3.14, and msgspec 0.23.0:
#     made: {"town":"Bern","floor":0}        decoded: {"town":"Bern"}        decoded, with slots: {"town":"Bern","floor":0}
set -euo pipefail
cd "$(mktemp -d)"
trap 'rm -rf "$PWD"' EXIT

python3 -m venv .venv
.venv/bin/pip install --quiet --disable-pip-version-check msgspec==0.23.0

.venv/bin/python - << 'PYTHON'
from dataclasses import dataclass

from msgspec import json


@dataclass
class Place:
    town: str
    floor: int = 0


@dataclass(slots=True)
class Slotted:
    town: str
    floor: int = 0


made = Place("Bern")
decoded, slotted = (json.decode(b'{"town":"Bern"}', type=kind) for kind in (Place, Slotted))
texts = [json.encode(each, order="deterministic").decode() for each in (made, decoded, slotted)]
print("made: {}        decoded: {}        decoded, with slots: {}".format(*texts))
assert made == decoded
assert texts == ['{"town":"Bern","floor":0}', '{"town":"Bern"}', '{"town":"Bern","floor":0}']
PYTHON
