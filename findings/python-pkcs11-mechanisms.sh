#!/usr/bin/env bash
# python-pkcs11 finds no token when `get_tokens` is asked for a mechanism, even if the token has the mechanism.
#
# The filter asks whether the set of wanted mechanisms is an element of the token's mechanisms, where a subset is meant.  So a program that
# looks for a token with Ed25519 concludes that there is none.
# Way out: leave `mechanisms=` away, and look at `token.slot.get_mechanisms()`.
#
# Seen on 2026-12-27 with python-pkcs11 0.10.1 and SoftHSM 2.6.1:
#     the token has EDDSA: True, tokens found with EDDSA: 0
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
has = pkcs11.Mechanism.EDDSA in token.slot.get_mechanisms()
found = list(module.get_tokens(mechanisms=[pkcs11.Mechanism.EDDSA]))
print(f"the token has EDDSA: {has}, tokens found with EDDSA: {len(found)}")
sys.exit(not has or bool(found))
PYTHON
