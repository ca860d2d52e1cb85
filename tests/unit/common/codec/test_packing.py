"""Clients in several threads encode at the same time."""

import os
import subprocess
import sys

import pytest

_THREADS = """
import sys
from concurrent.futures import ThreadPoolExecutor
from bft.protocol.messagepack import pack
from bft.kv import encode_put

def encoded(key):
    return {(encode_put(key, key), pack((key, key))) for _ in range(2000)}

sys.setswitchinterval(1e-6)
keys = [b"a", b"b", b"c", b"d"]
with ThreadPoolExecutor(len(keys)) as threads:
    assert list(threads.map(encoded, keys)) == list(map(encoded, keys))
"""


@pytest.mark.parametrize("pure", ["", "1"], ids=["compiled msgpack", "msgpack in Python"])
def test_concurrent_threads_do_not_mix_up_their_encoded_bytes(pure):
    subprocess.run([sys.executable, "-c", _THREADS], env=os.environ | {"MSGPACK_PUREPYTHON": pure}, check=True)
