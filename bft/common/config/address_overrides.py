"""The file `addresses.toml`, which tells one machine where replicas have moved before the members have agreed on it.

    [[replica]]                        # a table for each move, oldest first
    public_key = "..."
    old_peer = "10.0.0.1:7100"
    new_peer = "10.1.0.1:7100"         # and the same for client and admin

The file is optional, and is in the same directory as cluster.toml.  It needs no signature, because keys are pinned: a
wrong address can only make a connection fail.  An override names the address that it replaces, so it does not hide any
other address that the members agree on later.  It also names the key, so replicas can swap their addresses.
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple, Self

import tomli_w
from msgspec import Struct
from msgspec.structs import replace

from bft.common.config.addresses import Address
from bft.common.config.members import ReplicaEntry
from bft.common.config.table import Table, read_toml

type Port = Literal["peer", "client", "admin"]

ADDRESSES_FILE: Final = "addresses.toml"
PORTS: Final[tuple[Port, ...]] = ("peer", "client", "admin")
_KEYS: Final = ("public_key", "old_peer", "new_peer", "old_client", "new_client", "old_admin", "new_admin")
_HEADER: Final = "# Written by `bft cluster addresses`.  Replicas and clients read this file when they start.\n"


class Override(NamedTuple):
    """One move of one replica."""

    public_key: bytes
    old: Mapping[Port, Address]
    new: Mapping[Port, Address]


class AddressOverrides(Struct, frozen=True):
    """The contents of addresses.toml."""

    moves: tuple[Override, ...] = ()  # oldest first

    def follow(self, key: bytes, port: Port, address: Address) -> Address:
        """Return where an address of the replica with `key` has ended up after all moves."""
        for move in self.moves:
            if move.public_key == key and move.old[port] == address:
                address = move.new[port]
        return address

    def apply(self, entry: ReplicaEntry) -> ReplicaEntry:
        """Return the entry with the addresses at which this machine expects the replica."""
        return replace(
            entry,
            peer=self.follow(entry.public_key, "peer", entry.peer),
            client=self.follow(entry.public_key, "client", entry.client),
            admin=self.follow(entry.public_key, "admin", entry.admin),
        )

    def ends_at(self, key: bytes, peer: Address) -> bool:
        """Check whether the latest move of the replica with `key` took it to this peer address."""
        destinations = [move.new["peer"] for move in self.moves if move.public_key == key]
        return destinations[-1:] == [peer]

    def with_move(self, new: Override) -> Self:
        """Add a move, which corrects any earlier move of that replica from the same addresses."""
        others = [move for move in self.moves if (move.public_key, move.old) != (new.public_key, new.old)]
        return type(self)((*others, new))

    @classmethod
    def load(cls, directory: Path) -> Self:
        """Read the file in `directory`, if it exists.  Raises ConfigurationError or EnvironmentFailure."""
        path = directory / ADDRESSES_FILE
        if not path.exists():
            return cls()
        file = Table(read_toml(path), str(path), ("replica",))
        tables = file.tables("replica") if "replica" in file else []
        return cls(tuple([_read_move(values, f"{path}, table {place}") for place, values in enumerate(tables, 1)]))

    def dump(self) -> str:
        """Return the text of the file."""
        tables = []
        for move in self.moves:
            table = {"public_key": move.public_key.hex()}
            for port in PORTS:
                table |= {f"old_{port}": str(move.old[port]), f"new_{port}": str(move.new[port])}
            tables.append(table)
        return _HEADER + tomli_w.dumps({"replica": tables})


def _read_move(values: Mapping[str, Any], origin: str) -> Override:
    table = Table(values, origin, _KEYS)
    old = {port: table.address(f"old_{port}") for port in PORTS}
    new = {port: table.address(f"new_{port}") for port in PORTS}
    return Override(table.hex("public_key"), old, new)
