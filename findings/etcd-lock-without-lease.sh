#!/usr/bin/env bash
# An etcd lock that was taken without a lease passes to the next caller after a minute, while its holder is still working.
#
# If a Lock call names no lease, etcd grants one of 60 seconds, and nobody renews it.  `with_lock` of etcetra makes that call by default.
# Its `ttl` only changes the time, because etcetra stops renewing the lease as soon as it has the lock.  The holder gets no error in the block.
# Way out: grant a lease, pass it to Lock, and renew it until the work is done.
#
# Seen on 2027-01-04 with Python 3.11, etcd 3.4.23 of Debian 12 and etcetra 0.1.19:
#     ttl=None: a second one is inside after about 60 s        ttl=10: a second one is inside after about 10 s
# Needs apt with the package lists of Debian 12.
set -euo pipefail
cd "$(mktemp -d)"
trap 'kill $(jobs -p) 2> /dev/null; wait; rm -rf "$PWD"' EXIT

cat > locks.py << 'PYTHON'
import asyncio
import sys
import time
from contextlib import suppress

from etcetra import EtcdClient, HostPortPair
from etcetra.errors import EtcdUnknownError


async def overlap(ttl):
    client = EtcdClient(HostPortPair("127.0.0.1", int(sys.argv[1])))
    with suppress(EtcdUnknownError):  # with a `ttl`, leaving the block fails, because the lease is gone
        async with client.with_lock(f"report-{ttl}", ttl=ttl):
            begin = time.monotonic()
            async with client.with_lock(f"report-{ttl}", ttl=100, timeout=90):
                waited = round(time.monotonic() - begin, -1)
    return f"ttl={ttl}: a second one is inside after about {waited:.0f} s"


async def main():
    print(*await asyncio.gather(overlap(None), overlap(10)), sep="\n")


asyncio.run(main())
PYTHON

apt-get download --quiet=2 etcd-server=3.4.23-4+b4 2> /dev/null
dpkg-deb --extract etcd-server_*.deb .
python3 -m venv .venv
.venv/bin/pip install --quiet --disable-pip-version-check etcetra==0.1.19
port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
url=http://127.0.0.1:$port
usr/bin/etcd --listen-client-urls "$url" --advertise-client-urls "$url" --listen-peer-urls http://127.0.0.1:0 2> /dev/null &
curl --silent --fail --retry 30 --retry-all-errors --retry-delay 1 "$url/health" > /dev/null
said=$(.venv/bin/python locks.py "$port")
echo "$said"
[ "$said" = "ttl=None: a second one is inside after about 60 s
ttl=10: a second one is inside after about 10 s" ]
