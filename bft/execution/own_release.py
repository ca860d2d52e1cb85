"""The code that one replica has, and its choice among it.  Nothing here is part of the replicated state."""

from collections.abc import Mapping
from types import MappingProxyType
from typing import NamedTuple, Protocol

import msgspec.json

from bft.protocol.contract.state_machine import StateMachine
from bft.protocol.messages import Seq
from bft.protocol.values.declarations import Declarations


class Inherited(NamedTuple):
    """The release that replays the batches up to `until`, which first ran on whichever code was installed.

    That was the rule up to bft 0.3, and still is while a cluster binds no release.
    """

    code: str = ""
    until: Seq = 0


class OwnRelease(NamedTuple):
    """The installed release, and the operator's decisions.  The defaults suit a state outside a replica."""

    code: str = ""  # the digest of all its files
    objections: tuple[str, ...] = ()  # why it cannot be put in force
    overrides: Mapping[str, str] = MappingProxyType({})  # the release that runs instead of each replaced one
    override_ends: Mapping[str, Seq] = MappingProxyType({})  # the batch of the next switch, for those that it has ended
    override_switches: Mapping[str, Seq] = MappingProxyType({})  # the `in_force_since` to which each one is tied
    inherited: Inherited = Inherited()

    def code_after(self, seq: Seq, in_force: str, in_force_since: Seq) -> str:
        """Return the release that executes the batch after `seq`.  `in_force` is "" if the state binds no release."""
        code = self.inherited.code if seq < self.inherited.until else in_force
        return self.override_of(code, seq, in_force_since) or code or self.code

    def override_of(self, code: str, seq: Seq, in_force_since: Seq) -> str:
        """Return the release that the operator runs instead of `code` after batch `seq`, or "".

        An override does not return when the members put the same release in force again.
        """
        has_ended = code in self.override_ends and seq >= self.override_ends[code]
        if has_ended or self.override_switches.get(code, in_force_since) != in_force_since:
            return ""
        return self.overrides.get(code, "")


class ReleaseStore(Protocol):
    """The releases on a replica's own machine, by digest.  Code never comes from a peer."""

    @property
    def imported(self) -> str | None:
        """The release that this process has imported or tried to import.  It can never import another."""
        ...

    def require(self, code: str) -> None:
        """Raise ServiceNotFound if even a new process would not find this release."""
        ...

    def load(self, code: str) -> StateMachine:
        """Return a new service of this release, importing it if none is imported yet.  Raises ServiceNotFound."""
        ...

    def installed_declarations(self, version: int) -> bytes:
        """Return the encoded declarations of the installed release, which need not be the loaded one."""
        ...

    def is_kept(self, code: str) -> bool:
        """Return whether the replica will find this release after a crash, whatever is installed by then."""
        ...


def encode_declarations(declarations: Declarations) -> bytes:
    """Encode declarations as JSON.  A `ReleaseCommand` contains this JSON in compressed form, and its digest."""
    return msgspec.json.encode(declarations)
