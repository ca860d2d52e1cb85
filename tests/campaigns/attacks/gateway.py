"""One user floods a real HTTP gateway in waves, while a second user calls and subscribes from the same address."""

import asyncio
import socket
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from subprocess import DEVNULL, PIPE
from typing import Final, NamedTuple

import aiohttp

from bft.gateways.limits import OWN_BYTES
from bft.ops.free_addresses import free_base_port
from bft.ops.machines import launcher
from tests.helpers.nodes.identity_provider import AUDIENCE, Issuer, running_issuer
from tests.helpers.nodes.notes_cluster import make_notes_cluster
from tests.helpers.processes.cluster import ENVIRONMENT
from tests.helpers.releases import LENDING_FOLDER
from tests.helpers.repository import ROOT

NAME: Final = "gateway"
CONNECTIONS: Final = 600  # more than a client's limit on concurrent calls
HEAVY_CONNECTIONS: Final = 100  # for large bodies, so that the attacker leaves CPU time to the replicas
BOUND_MIB: Final = 400  # for one user, from docs/operating/gateways.md; we leave out its allowance for connections
WAIT_MAX_S: Final = 30.0


class Flood(NamedTuple):
    """A request that the attacker repeats on every connection.  It never reads more than the status."""

    line: str
    body: bytes = b""
    missing_bytes: int = 0  # announced, but never sent
    leaves_after_s: float | None = None
    pipelined: int = 1

    @property
    def connections(self) -> int:
        return HEAVY_CONNECTIONS if len(self.body) > OWN_BYTES else CONNECTIONS

    def encode(self, authorization: str) -> bytes:
        length = len(self.body) + self.missing_bytes
        head = f"{self.line} HTTP/1.1\r\nHost: x\r\nAuthorization: {authorization}\r\nContent-Length: {length}\r\n\r\n"
        return (head.encode() + self.body) * self.pipelined


_LONG: Final = b"x" * 900_000
FLOODS: Final = {
    "calls": Flood("POST /announce", b'{"size":30000}'),
    "subscriptions": Flood("GET /subscribe?offset=1"),
    "receipts": Flood("GET /receipt?offset=1&fresh=true"),
    "documents": Flood("GET /openapi.json"),
    "unfinished": Flood("POST /write", _LONG, missing_bytes=1),
    "unread": Flood("POST /read", b'{"size":900000}', pipelined=8),
    "refused": Flood("POST /write", b'{"text":"!%s"}' % _LONG),
    "abandoned": Flood("POST /write", b'{"text":"%s"}' % _LONG, leaves_after_s=0.5),
    "pipelined": Flood("POST /write", b'{"text":"%s"}' % _LONG[:200_000], pipelined=32),
    "nested": Flood("POST /write", b'{"text":[%s[]]}' % (b"[[[[[[[[[[]]]]]]]]]]," * 75_000)),
}


@dataclass(slots=True)
class Wave:
    """The measurements during one flood."""

    name: str
    victim: Counter[int] = field(default_factory=Counter)  # by status; 0 if there was no response
    attacker: Counter[int] = field(default_factory=Counter)
    slowest_s: float = 0.0
    peak_mib: int = 0  # since the gateway started

    def failures(self) -> list[str]:
        failed = {"victim": set(self.victim) != {200}, "peak": self.peak_mib > BOUND_MIB}
        return [f"{what} ({self.name})" for what, has_failed in failed.items() if has_failed]


@contextmanager
def running_cluster(directory: Path) -> Iterator[None]:
    make_notes_cluster(directory)
    replicas = sorted(directory.glob("replica-*"))
    try:
        for replica in replicas:
            launcher.start(replica, settings={"PYTHONPATH": f"{ROOT}:{LENDING_FOLDER}"})
        yield
    finally:
        launcher.stop(replicas, grace_s=0.0)


@asynccontextmanager
async def running_gateway(directory: Path, port: int, issuer: Issuer) -> AsyncIterator[int]:
    """Yield the process ID."""
    command = [
        str(Path(sys.executable).with_name("bft")),
        "http",
        str(directory),
        "--as",
        "portal",
        "--listen",
        f"127.0.0.1:{port}",
    ]
    command += ["--timeout", str(WAIT_MAX_S), "--oidc-issuer", issuer.url, "--oidc-audience", AUDIENCE]
    process = await asyncio.create_subprocess_exec(*command, stdout=PIPE, stderr=DEVNULL, env=ENVIRONMENT)
    try:
        assert process.stdout is not None
        assert await process.stdout.readline(), "the gateway failed to start"
        yield process.pid
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()


def peak_mib(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]) >> 10


async def repeat(request: bytes, port: int, leaves_after_s: float | None, wave: Wave) -> None:
    """Keep the connection after a success, and try again on a new one after a refusal."""
    loop = asyncio.get_running_loop()
    while True:
        with socket.socket() as sock, suppress(OSError):
            sock.setblocking(False)
            async with asyncio.timeout(leaves_after_s):
                await loop.sock_connect(sock, ("127.0.0.1", port))
                await loop.sock_sendall(sock, request)
                status = int((await loop.sock_recv(sock, len("HTTP/1.1 200")))[-3:] or 0)
                wave.attacker[status] += 1
                if status == 200:
                    await loop.create_future()
        await asyncio.sleep(0.5)


async def work(victim: aiohttp.ClientSession, wave: Wave) -> None:
    for line, arguments in (
        ("POST /write", {"text": "x" * 20_000}),
        ("POST /read", {"size": 20_000}),
        ("GET /subscribe?offset=1", None),
    ):
        began = time.monotonic()
        try:
            async with victim.request(*line.split(), json=arguments) as response:
                await response.content.readline()
                wave.victim[response.status] += 1
        except aiohttp.ClientError, TimeoutError:
            wave.victim[0] += 1
        wave.slowest_s = max(wave.slowest_s, round(time.monotonic() - began, 2))


async def attack(directory: Path, *, wave_s: float) -> list[Wave]:
    port = free_base_port(1)
    waves = [Wave(name) for name in FLOODS]
    async with (
        running_issuer() as issuer,
        running_gateway(directory, port, issuer) as pid,
        aiohttp.ClientSession(
            f"http://127.0.0.1:{port}",
            headers=issuer.bearer(exp=int(time.time()) + 3600),
            timeout=aiohttp.ClientTimeout(WAIT_MAX_S),
        ) as victim,
    ):
        for wave in waves:
            flood = FLOODS[wave.name]
            request = flood.encode(issuer.bearer(sub="mallory")["Authorization"])
            async with asyncio.TaskGroup() as group:
                tasks = [
                    group.create_task(repeat(request, port, flood.leaves_after_s, wave))
                    for _ in range(flood.connections)
                ]
                until = time.monotonic() + wave_s
                while time.monotonic() < until:
                    await work(victim, wave)
                for task in tasks:
                    task.cancel()
            wave.peak_mib = peak_mib(pid)
    return waves
