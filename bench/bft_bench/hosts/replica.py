"""`python -m bft_bench.hosts.replica SILENCE_S`: look after one replica of a run on its host."""

import base64
import os
import socket
import sys
import time
from typing import Any, Final

import msgspec

from bft.common.config.addresses import ALL_IPV4_ADDRESSES
from bft.ops.directory import replica_directory
from bft.ops.free_addresses import free_base_port
from bft.ops.machines import launcher
from bft_bench import machine
from bft_bench.hosts.server import serve, unpack
from bft_bench.janitor import workplace
from bft_bench.systems.processes import ReplicaProcesses

_LOG_BYTES_MAX: Final = 8 << 20
_PROBES: Final = 5
_PROBE_S: Final = 5.0


def round_trip_ms(host: str, port: int) -> float | str:
    """Return the shortest time of several TCP handshakes, or the reason why one failed."""
    times = []
    for _ in range(_PROBES):
        began = time.monotonic()
        try:
            with socket.create_connection((host, port), _PROBE_S):
                times.append(time.monotonic() - began)
        except OSError as error:
            return (error.strerror or str(error)).lower()
    return round(1000 * min(times), 3)


class HostedReplica(ReplicaProcesses):
    """The methods that a `RemoteReplica` calls."""

    def listen(self) -> tuple[str, int]:
        """Reserve three consecutive ports, and accept probes on the first.  Return ssh's address here, and the port."""
        if "SSH_CONNECTION" not in os.environ:
            raise OSError("the host's address is unknown, because SSH_CONNECTION is not set; use OpenSSH's server")
        host = os.environ["SSH_CONNECTION"].split()[2]
        port = free_base_port(1, apart=1, host=ALL_IPV4_ADDRESSES)
        self._listener = socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
        return host, port

    def round_trip_ms(self, host: str, port: int) -> float | str:
        return round_trip_ms(host, port)

    def wall_clock_s(self) -> float:
        return time.time()

    def describe(self) -> dict[str, Any]:
        described: dict[str, Any] = msgspec.to_builtins(machine.describe())
        return described

    def receive(self, archive: str) -> None:
        """Store the replica's files, and leave the port to it."""
        self._listener.close()
        unpack(archive, self._directory)

    def log(self, replica: int) -> str:
        """Return the end of the replica's log, in base64."""
        with (replica_directory(self._directory, replica) / launcher.LOG_FILE).open("rb") as file:
            size = file.seek(0, os.SEEK_END)
            file.seek(max(0, size - _LOG_BYTES_MAX))
            return base64.b64encode(file.read(_LOG_BYTES_MAX)).decode()


if __name__ == "__main__":
    with workplace() as directory:
        serve(HostedReplica(directory), int(sys.argv[1]))
