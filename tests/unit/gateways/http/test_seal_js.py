"""`seal.js` agrees with `bft.sealing`."""

import json
import subprocess
from base64 import b64encode
from importlib.resources import files
from typing import Any

import msgspec
import pytest

from bft.protocol.rules.limits import SEALED_BYTES_MAX
from bft.sealing import SealingKey, unseal
from bft.service import Opening, Seal, Sealed

pytestmark = pytest.mark.needs("node")

KEY = SealingKey.generate()
READERS = {"west": b64encode(KEY.public).decode()}
LONGEST_CHARACTERS = (SEALED_BYTES_MAX - 2) // 2  # the JSON has two quotes, and each "é" takes two bytes
LONGEST = "é" * LONGEST_CHARACTERS


def sealed_in_node(*arguments: object) -> Any:
    """Return the result of `seal`, or its error as a string."""
    script = files("bft.gateways.http").joinpath("seal.js").read_text()
    script += 'globalThis.crypto ??= (await import("node:crypto")).webcrypto;'
    script += f"console.log(JSON.stringify(await seal(...{json.dumps(arguments)}).catch(String)));"
    return json.loads(subprocess.check_output(["node", "--input-type=module"], input=script.encode()))


def test_python_unseals_a_maximum_length_value_sealed_by_javascript():
    place = ('"\\/\0\b\x1f\x7f\u2028é😀', 1 - 2**53)
    result = sealed_in_node("note", LONGEST, place, READERS)
    opened = unseal(Seal("note", str), msgspec.convert(result["sealed"], Sealed), place, KEY)
    assert opened == (LONGEST, msgspec.convert(result["opening"], Opening))


def test_a_value_that_is_too_long_to_reveal_is_refused():
    assert sealed_in_node("note", f"{LONGEST}x", [], READERS).startswith("RangeError: a sealed value must be at most")


@pytest.mark.parametrize("place", ["vase", [1.5], [None]])
def test_sealing_rejects_an_invalid_place_argument(place):
    assert sealed_in_node("note", "", place, READERS).startswith("TypeError: a place must be")


@pytest.mark.parametrize("key", [None, b64encode(bytes(32)).decode()])
def test_a_missing_or_invalid_sealing_key_error_identifies_the_member(key):
    assert sealed_in_node("note", "", [], {"east": key}).startswith("TypeError: the sealing key of east")
