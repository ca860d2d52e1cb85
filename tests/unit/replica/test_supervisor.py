"""The replica notifies systemd when it is ready."""

import asyncio
import socket

from bft.replica import supervisor


async def test_a_start_is_reported_as_complete_only_when_the_replica_is_ready(tmp_path, monkeypatch):
    monkeypatch.setattr(supervisor, "_POLL_S", 0)
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
    reasons = iter(["lost its disk", "lost its disk"])
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(tmp_path / "notify"))
        systemd.setblocking(False)
        reporting = asyncio.ensure_future(supervisor.report_readiness(lambda: next(reasons, "")))
        told = [await asyncio.get_running_loop().sock_recv(systemd, 1000) for _ in range(2)]
        reporting.cancel()
    assert told == [b"STATUS=not ready: lost its disk", b"READY=1\nSTATUS=ready"]
