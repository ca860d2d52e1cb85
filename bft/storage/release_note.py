"""The `release.json` file in a data directory, which stores what the replica last knew about the service's releases.

A replica starts from an old checkpoint, whose state may predate the approval of the installed release.  This note
records the approval.  It also contains the declarations in force, so that code that contradicts them is refused before
it executes anything.  A replica is still safe without the note; at worst it has to wait for a newer state.
"""

from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec.json
from msgspec import Struct

from bft.contract.state_machine import StateMachine
from bft.protocol.messages import Seq
from bft.values.declarations import Declarations, conflicts_between, declarations_of
from bft_crypto import files

FILE_NAME: Final = "release.json"


class Declared(Struct, frozen=True):
    """The declarations of the release in force, for the version of the service that was in force."""

    version: int
    is_binding: bool  # the cluster executes by version 2 or later
    declarations: Declarations

    def conflicts_with(self, service: type[StateMachine]) -> list[str]:
        """Return the conflicts between these declarations and those of `service` (see `conflicts_between`).

        Code that does not know this version cannot execute under it, and so has no conflicts.
        """
        if service.version < self.version:
            return []
        return conflicts_between(self.declarations, declarations_of(service, self.version), self.version)


class ReleaseNote(Struct, frozen=True):
    """The content of `release.json`."""

    seq: Seq = 0  # the last executed batch
    approved: tuple[str, ...] = ()  # the release in force and its successors; none if the cluster binds no release
    declared: Declared | None = None
    override: str = ""  # a release that the operator allows to execute until the release in force changes
    is_from_0_2: bool = True  # no later bft has started on the directory since 0.2 wrote the note, without this field

    def objection_to(self, installed: str) -> str:
        """Return why the replica must not move on from bft 0.2 with the release `installed`, or "" if it may.

        Under 0.2, a successor that is not in force yet charges some refused calls wrongly, and this code does not.
        """
        if not self.is_from_0_2 or installed not in self.approved or installed == self.approved[0]:
            return ""
        return (
            f"bft cannot be upgraded from 0.2 while the release {installed[:12]} is installed but not in force; finish "
            f"that upgrade with bft 0.2, or go back to the release {self.approved[0][:12]} until bft is upgraded"
        )

    @classmethod
    def read(cls, data: Path) -> "ReleaseNote":
        """Return the note, or an empty one if the file is missing or cannot be read."""
        with suppress(OSError, ValueError):
            return msgspec.json.decode((data / FILE_NAME).read_bytes(), type=cls)
        return cls()

    def write(self, data: Path) -> None:
        """Replace the file durably.  Raises OSError."""
        files.replace(data / FILE_NAME, msgspec.json.encode(self), mode=0o600)


def refusal_for(conflicts: list[str], version: int) -> str:
    """Return a one-line error message for code whose declarations conflict with the version in force."""
    more = f" (and {len(conflicts) - 1} more: see `bft.testing.check_declarations`)" if len(conflicts) > 1 else ""
    return f"the installed code changes version {version} of the service, which is in force: {conflicts[0]}{more}"
