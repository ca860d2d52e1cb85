#!/usr/bin/env bash
# After python-pkcs11 has been asked to sign a bytearray, the session signs nothing any more.
#
# The library takes anything but bytes or a string for an iterator of chunks, begins the operation, and then fails on the first number.  The
# operation stays open in SoftHSM, so every later signature with an Ed25519 key in that session fails, although the input is right.  A refusal
# by the token itself, such as a wrong mechanism, leaves the session usable.
# Way out: pass `bytes`, and open a new session after a failed call.
#
# Seen on 2026-12-27 with python-pkcs11 0.10.1 and SoftHSM 2.6.1:
#     bytes: 64 bytes, bytearray: TypeError, bytes: OperationActive, bytes: OperationActive, bytes in a new session: 64 bytes
# Needs Debian's package softhsm2.
set -euo pipefail
cd "$(mktemp -d)"
trap 'rm -rf "$PWD"' EXIT

export SOFTHSM2_CONF=$PWD/softhsm2.conf
echo "directories.tokendir = $PWD" > "$SOFTHSM2_CONF"
softhsm2-util --init-token --free --label test --pin 1234 --so-pin 0000 > /dev/null
python3 -m venv .venv
.venv/bin/pip install --quiet --disable-pip-version-check python-pkcs11==0.10.1

.venv/bin/python - << 'PYTHON'
import sys

import pkcs11

module = pkcs11.lib("/usr/lib/softhsm/libsofthsm2.so")
token = module.get_token(token_label="test")


def sign(key: pkcs11.PrivateKey, data: bytes | bytearray) -> str:
    try:
        return f"{len(key.sign(data))} bytes"
    except (TypeError, pkcs11.PKCS11Error) as error:
        return type(error).__name__


with token.open(rw=True, user_pin="1234") as session:
    ed25519 = {pkcs11.Attribute.EC_PARAMS: bytes.fromhex("06032b6570")}
    _, key = session.generate_keypair(pkcs11.KeyType.EC_EDWARDS, store=True, public_template=ed25519)
    seen = [sign(key, data) for data in (b"x", bytearray(b"x"), b"x", b"x")]
with token.open(user_pin="1234") as session:
    seen.append(sign(session.get_key(pkcs11.ObjectClass.PRIVATE_KEY), b"x"))
print("bytes: {}, bytearray: {}, bytes: {}, bytes: {}, bytes in a new session: {}".format(*seen))
sys.exit(seen != ["64 bytes", "TypeError", "OperationActive", "OperationActive", "64 bytes"])
PYTHON
