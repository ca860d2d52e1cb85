#!/usr/bin/env bash
# uvloop 0.23.0, CPython 3.11, Linux: after the other end resets a TCP connection, uvloop calls the socket's
# `add_reader` callback once and never again, although unread bytes and the error are still waiting.  asyncio's own loop
# calls it until it is removed.  So a callback that reads one piece for each call gets only the first piece under uvloop,
# and never learns that the connection has ended.  Adding the reader again raises.
#
# Seen:
#   asyncio: read b'abcdef', then ConnectionResetError
#   uvloop: read b'ab', then nothing; add_reader: RuntimeError
set -euo pipefail
place=$(mktemp -d)
trap 'rm -rf "$place"' EXIT
python3 -m venv "$place/venv"
"$place/venv/bin/pip" install --quiet --disable-pip-version-check uvloop==0.23.0

seen=$("$place/venv/bin/python" - <<'PYTHON'
import asyncio, socket, struct, uvloop

async def scene():
    loop = asyncio.get_running_loop()
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as other:
        sock, _ = server.accept()
        other.sendall(b"abcdef")
        other.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    await asyncio.sleep(0.2)
    data, end = bytearray(), []

    def read_a_piece():
        try:
            data.extend(sock.recv(2))
        except OSError as error:
            end.append(type(error).__name__)
            loop.remove_reader(sock)

    sock.setblocking(False)
    loop.add_reader(sock, read_a_piece)
    await asyncio.sleep(0.5)
    if not end:
        try:
            loop.add_reader(sock, read_a_piece)
        except RuntimeError:
            end.append("nothing; add_reader: RuntimeError")
    return f"read {bytes(data)}, then {end[0]}"

print("asyncio:", asyncio.run(scene()))
print("uvloop:", uvloop.run(scene()))
PYTHON
)
echo "$seen"
[ "$seen" = "asyncio: read b'abcdef', then ConnectionResetError
uvloop: read b'ab', then nothing; add_reader: RuntimeError" ]
