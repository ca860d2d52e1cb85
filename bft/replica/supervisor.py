"""Reporting readiness to systemd, so that `systemctl restart` returns once the replica is voting.  See sd_notify(3)."""

import asyncio
import os
import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Final

_POLL_S: Final = 0.5


async def report_readiness(why_not_ready: Callable[[], str]) -> None:
    """Report each change in readiness until cancelled.  Returns immediately if no supervisor is listening."""
    address = os.environ.get("NOTIFY_SOCKET")
    if not address:
        return
    reported = None
    while True:
        reason = why_not_ready()
        message = f"STATUS=not ready: {reason}" if reason else "READY=1\nSTATUS=ready"
        if message != reported:
            with suppress(OSError):  # the supervisor is busy or restarting: try again later
                _send(address, message)
                reported = message
        await asyncio.sleep(_POLL_S)


def _send(address: str, message: str) -> None:
    if address.startswith("@"):  # an abstract socket
        address = "\0" + address[1:]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
        sock.setblocking(False)
        sock.sendto(message.encode(), address)
