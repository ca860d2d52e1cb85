#!/usr/bin/env bash
# Python's `load_verify_locations(cadata=DER)` refuses a valid certificate after an unrelated call has failed.
#
# A failed look-up of an object's name raises ValueError, and leaves an entry in OpenSSL's error queue of the thread.  Loading DER then
# raises that old entry as its own error, although the program has long handled the first.  The same certificate as PEM loads.
#
# Seen on 2026-12-27 with Python 3.11.2 and 3.11.7, and OpenSSL 3.0.19 of Debian 12:
#     DER: loaded
#     PEM after the failed look-up: loaded
#     DER after the failed look-up: [OBJ: UNKNOWN_OBJECT_NAME] unknown object name
# Needs such a Python, and the command `openssl`.
set -euo pipefail

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
openssl req -x509 -newkey ed25519 -nodes -subj /CN=example -keyout "$folder/ca.key" -out "$folder/ca.crt" 2> /dev/null

python3 - "$folder/ca.crt" << 'PYTHON'
import contextlib
import pathlib
import ssl
import sys


def loads(label: str, certificate: str | bytes, *, after_failure: bool) -> bool:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    if after_failure:
        with contextlib.suppress(ValueError):
            ssl.Purpose.fromname("no such purpose")
    try:
        context.load_verify_locations(cadata=certificate)
    except ssl.SSLError as error:
        print(f"{label}: {error}")
        return False
    print(f"{label}: loaded")
    return True


pem = pathlib.Path(sys.argv[1]).read_text()
der = ssl.PEM_cert_to_DER_cert(pem)
seen = [
    loads("DER", der, after_failure=False),
    loads("PEM after the failed look-up", pem, after_failure=True),
    loads("DER after the failed look-up", der, after_failure=True),
]
sys.exit(seen != [True, True, False])
PYTHON
