"""The connections that a peer's key has opened while its inbound connection was still open.

Such a *standby* comes either from the peer, after a failure that closed nothing, or from a clone of its machine.  Keys
and addresses cannot tell the two apart, but probes can: they go only to the process that this replica has dialled, so
only that process can echo them.  The replica therefore reads a standby's probes, and discards its other frames.

A standby stays open, so a clone costs one handshake however long it runs.
"""

from dataclasses import dataclass
from typing import Final

from bft.replica.rounds.accounts import AccountedConnection


@dataclass(slots=True)
class _Standby:
    """What is known about the process at the other end."""

    opened_ns: int  # monotonic
    is_ruled_out: bool = False  # the dialled process has used another connection since this one opened
    is_clone: bool = False  # it has sent a probe after that, so it is not just a dead connection


class Standbys:
    """The standby connections of one peer."""

    def __init__(self) -> None:
        self._standbys: Final[dict[AccountedConnection, _Standby]] = {}

    @property
    def connections(self) -> list[AccountedConnection]:
        """All standbys, the oldest first."""
        return list(self._standbys)

    @property
    def clone_hosts(self) -> list[str]:
        """The IP address of each other process that is known to use the peer's key."""
        return [connection.transport.host for connection, standby in self._standbys.items() if standby.is_clone]

    def successor(self) -> AccountedConnection | None:
        """Return the newest standby that may come from the dialled process."""
        candidates = [connection for connection, standby in self._standbys.items() if not standby.is_ruled_out]
        return candidates[-1] if candidates else None

    def add(self, connection: AccountedConnection, now_ns: int) -> None:
        self._standbys[connection] = _Standby(now_ns)

    def discard(self, connection: AccountedConnection) -> None:
        self._standbys.pop(connection, None)

    def rule_out_before(self, sent_ns: int) -> None:
        """Note that the probe sent at `sent_ns` was echoed on the inbound connection.

        A process closes its connection before it dials again, so it is not using any standby that was open by then.
        """
        for standby in self._standbys.values():
            if standby.opened_ns < sent_ns:
                standby.is_ruled_out = True

    def on_probe(self, connection: AccountedConnection) -> None:
        standby = self._standbys.get(connection)
        if standby is not None and standby.is_ruled_out:
            standby.is_clone = True
