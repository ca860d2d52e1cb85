"""Every connection must either end soon, or show a sign of life and notice a dead peer."""

import re
from pathlib import Path

PACKAGE = Path(__file__).parents[3] / "bft"
OPENS_CONNECTIONS = re.compile(
    r"""\b(create_connection|create_server|open_connection|start_server|connect_accepted_socket|sock_connect|sock_accept
        |Listener|ClientSession|TCPSite|SockSite|run_app|urlopen|HTTPS?Connection|\w*(HTTP|TCP)Server|\w*secure_channel
        |socket\.socket|tcp\.connect)\(
    |from\ bft\.common\.net\.tcp\ import\ .*\bconnect\b""",
    re.VERBOSE,
)
# For each module that opens or accepts connections: why none of them hangs behind a NAT or outlives its peer.
REASONS = {
    "cli/dev/server.py": "only checks whether a port is free",
    "common/net/connection.py": "heartbeats in both directions",
    "common/net/forks.py": "only creates sockets that are never connected",
    "common/net/http.py": "one request for each connection, with a deadline",
    "common/net/http_client.py": "each request has a deadline, and aiohttp drops an idle connection after 15 s",
    "common/net/tcp.py": "only creates sockets for the other modules in this table",
    "gateways/listener.py": "a handshake has a deadline, and then `Served` calls `keep_alive`",
    "ops/free_addresses.py": "only reserves a port",
    "ops/status/observation.py": "one request for each connection, with a deadline",
    "replica/network.py": "each socket becomes a `TlsConnection`",
    "replica/next_process.py": "only takes over listening sockets for `network.py` and `http.py`",
    "replica/supervisor.py": "a local datagram",
}


def test_every_module_that_opens_connections_states_how_it_notices_a_dead_peer():
    found = {
        str(path.relative_to(PACKAGE)) for path in PACKAGE.rglob("*.py") if OPENS_CONNECTIONS.search(path.read_text())
    }
    assert found == REASONS.keys(), "use `TlsConnection`, `keep_alive` or a deadline, and then update REASONS"
