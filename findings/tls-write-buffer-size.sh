#!/usr/bin/env bash
# With TLS, one large write to a transport pauses nothing, and `get_write_buffer_size` says 0 although the peer has read none of it.
#
# The TLS layer encrypts all of the write and hands it to the TCP transport below, whose buffer it does not report.  Only a later write stays in the
# TLS layer and counts.  So `drain` returns at once after a large response, and a limit on unsent bytes does not see it.  Write in slices instead.
#
# Seen on 2026-12-28 with Python 3.11 and uvloop 0.23.0, after one write of 50 MB to a peer that reads nothing:
#     asyncio: TCP paused True, unsent > 0 True; TLS paused False, unsent > 0 False
#     uvloop: TCP paused True, unsent > 0 True; TLS paused False, unsent > 0 False
set -euo pipefail
cd "$(mktemp -d)"
trap 'rm -rf "$PWD"' EXIT

cat > write.py << 'PYTHON'
import asyncio
import socket
import ssl

import uvloop

listening = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
listening.load_cert_chain("crt", "key")


async def after_a_large_write(context):
    loop = asyncio.get_running_loop()
    connected, paused = loop.create_future(), asyncio.Event()

    class Server(asyncio.Protocol):
        connection_made = staticmethod(connected.set_result)
        pause_writing = staticmethod(paused.set)

    server = await loop.create_server(Server, "127.0.0.1", 0, ssl=context)
    peer = socket.create_connection(server.sockets[0].getsockname())
    if context:
        peer = await asyncio.to_thread(ssl.create_default_context(cafile="crt").wrap_socket, peer, server_hostname="localhost")
    transport = await connected
    transport.write(bytes(50_000_000))
    await asyncio.sleep(0.2)
    found = f"paused {paused.is_set()}, unsent > 0 {transport.get_write_buffer_size() > 0}"
    transport.abort()
    server.close()
    return found


for name, run in (("asyncio", asyncio.run), ("uvloop", uvloop.run)):
    print(f"{name}: TCP {run(after_a_large_write(None))}; TLS {run(after_a_large_write(listening))}")
PYTHON

openssl req -x509 -newkey ed25519 -nodes -subj /CN=localhost -addext subjectAltName=DNS:localhost -keyout key -out crt 2> /dev/null
python3 -m venv .venv
.venv/bin/pip install --quiet --disable-pip-version-check uvloop==0.23.0
said=$(.venv/bin/python write.py)
echo "$said"
[ "$said" = "asyncio: TCP paused True, unsent > 0 True; TLS paused False, unsent > 0 False
uvloop: TCP paused True, unsent > 0 True; TLS paused False, unsent > 0 False" ]
