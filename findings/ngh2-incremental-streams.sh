#!/usr/bin/env bash
# A server on libnghttp2 sends its responses one after the other, and `incremental` changes that only together with a setting.
#
# The oldest stream with data gets the whole connection, where Go's server takes turns.  `set_stream_priority` with `incremental=True` returns
# without an error and has no effect, unless the server has announced SETTINGS_NO_RFC7540_PRIORITIES.  The setting alone changes nothing either.
#
# Seen on 2026-12-28 with Python 3.11 and ngh2 0.3.0, for a response of 1 MB and then one of 1 byte; the frames before that byte:
#     default 62, incremental 62, setting 62, both 1
set -euo pipefail
cd "$(mktemp -d)"
trap 'rm -rf "$PWD"' EXIT

cat > turns.py << 'PYTHON'
import ngh2

REQUEST = [(b":method", b"GET"), (b":scheme", b"http"), (b":authority", b"localhost"), (b":path", b"/")]


def frames_before_the_small_response(*, incremental=False, setting=False):
    client, server = ngh2.Connection(ngh2.Role.CLIENT), ngh2.Connection(ngh2.Role.SERVER)
    client.initiate_connection({ngh2.Setting.INITIAL_WINDOW_SIZE: 1 << 30})
    client.set_local_window_size(1 << 30)
    server.initiate_connection({ngh2.Setting.NO_RFC7540_PRIORITIES: 1} if setting else {})
    large, small = (client.send_request(REQUEST, end_stream=True) for _ in range(2))
    server.receive_data(client.data_to_send())
    for stream, size in ((large, 1_000_000), (small, 1)):
        if incremental:
            server.set_stream_priority(stream, ngh2.Priority(incremental=True))
        server.send_response(stream, [(b":status", b"200")])
        server.send_data(stream, bytes(size), end_stream=True)
    client.receive_data(server.data_to_send())
    return [event.stream_id for event in client.events() if isinstance(event, ngh2.DataReceived)].index(small)


cases = {"default": {}, "incremental": {"incremental": True}, "setting": {"setting": True}, "both": {"incremental": True, "setting": True}}
print(", ".join(f"{name} {frames_before_the_small_response(**options)}" for name, options in cases.items()))
PYTHON

python3 -m venv .venv
.venv/bin/pip install --quiet --disable-pip-version-check ngh2==0.3.0
said=$(.venv/bin/python turns.py)
echo "$said"
[ "$said" = "default 62, incremental 62, setting 62, both 1" ]
