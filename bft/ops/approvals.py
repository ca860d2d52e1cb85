"""Proposes and approves admin commands for a member, with the administrator's key in the member's directory."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final, Self

from bft.client import Client, connect
from bft.client.admin import VALID_NS, Admin
from bft.config import ClusterConfig, Member
from bft.errors import BftError, ConfigurationError, EnvironmentFailure
from bft.governance.pending_commands import CommandKind, PendingCommand
from bft.ops.certificates import unusable_is_misconfigured
from bft.ops.descriptions import identifier, state, summary
from bft.ops.directory import ADMINISTRATOR_KEY, NEXT_ADMINISTRATOR_KEY
from bft.ops.progress import Report, ignore
from bft.proofs.changes import Change
from bft.service.results import NotOk, decode_result
from bft_crypto.key_files import SigningKey, open_key

_POLL_S: Final = 0.5


class Administrator:
    """Acts for a member: a session with an admin certificate, and the key that signs.  Raises BftError."""

    def __init__(self, directory: Path, client: Client, report: Report = ignore) -> None:
        self.directory: Final = directory
        self.client: Final = client
        self.admin: Final = Admin(client)
        self.report: Final = report

    @classmethod
    @asynccontextmanager
    async def open(
        cls, path: Path, *, identity: str = "admin", timeout_s: float = 30.0, report: Report = ignore
    ) -> AsyncIterator[Self]:
        """`path` is the member's directory, or the cluster.toml there."""
        directory = path if await asyncio.to_thread(path.is_dir) else path.parent
        with unusable_is_misconfigured():
            async with connect(path, identity=identity, timeout=timeout_s) as client:
                yield cls(directory, client, report)

    @property
    def cluster(self) -> ClusterConfig:
        """The present epoch."""
        return self.client.cluster

    @property
    def member(self) -> Member:
        member = self.cluster.member(self.admin.member)
        if member is None:
            raise ConfigurationError(f"{self.admin.member} is no member of {self.cluster.cluster} any more")
        return member

    @property
    def key(self) -> SigningKey:
        """The administrator's key that the member has in the present epoch."""
        paths = [self.directory / name for name in (ADMINISTRATOR_KEY, NEXT_ADMINISTRATOR_KEY)]
        keys = [open_key(path) for path in paths if path.exists()]
        if not keys:
            raise EnvironmentFailure(f"{paths[0]}: no such file; do this where the administrator's key is kept")
        for key in keys:
            if key.public.raw == self.member.administrator:
                return key
        raise ConfigurationError(f"{paths[0]} is not the key that {self.member.name} has in this cluster now")

    async def propose(self, kind: CommandKind, command: bytes, *, valid_ns: int = VALID_NS) -> PendingCommand:
        """Propose, and report the proposal.  With a threshold of 1 the command is in force on return."""
        cluster = self.cluster
        proposal = await self.admin.propose(kind, command, self.key, valid_ns=valid_ns)
        if len(cluster.members) > 1:
            self.report(summary(proposal, proposal.since_ns, cluster))
        return await self._taken(proposal, cluster)

    async def approve(self, proposal: PendingCommand) -> PendingCommand:
        """Approve the proposal of another member, and report its state.  The last approval puts it in force."""
        cluster = self.cluster
        proposal = await self.admin.approve(proposal, self.key)
        self.report(f"proposal {identifier(proposal)}: {state(proposal, proposal.since_ns, cluster)}")
        return await self._taken(proposal, cluster)

    async def enact(
        self,
        kind: CommandKind,
        command: bytes,
        *,
        is_same: Callable[[bytes], bool] | None = None,
        check: Callable[[], None] = lambda: None,
    ) -> None:
        """Propose, and wait until the command is in force.  An interrupted call resumes with its open proposal.

        `is_same` recognises the command of that proposal, by default by equality.  `check` may raise meanwhile.
        """
        cluster = self.cluster
        earlier = [each for each in await self.own_proposals(kind) if (is_same or command.__eq__)(each.command)]
        proposal: PendingCommand | None = earlier[0] if earlier else await self.propose(kind, command)
        if proposal is None or proposal.outcome:
            return
        name = identifier(proposal)
        self.report(f"waiting for the approvals of {name}; if you interrupt this command, give it again")
        while proposal is not None and not proposal.outcome:
            check()
            await asyncio.sleep(_POLL_S)
            time_ns, found = await self.admin.proposals()
            proposal = next((each for each in found if identifier(each) == name), None)
            if proposal is not None and not proposal.outcome and not proposal.is_open(time_ns):
                raise BftError(f"proposal {name} was not approved in time")
        if proposal is None:
            raise BftError(f"proposal {name} is over, and forgotten: `bft audit` tells whether it was applied")
        await self._in_force(proposal, cluster)

    async def own_proposals(self, kind: CommandKind) -> list[PendingCommand]:
        """The member's open proposals of a kind."""
        time_ns, found = await self.admin.proposals()
        return [
            each for each in found if each.is_open(time_ns) and (each.proposer, each.kind) == (self.admin.member, kind)
        ]

    async def _taken(self, proposal: PendingCommand, cluster: ClusterConfig) -> PendingCommand:
        if proposal.outcome:
            await self._in_force(proposal, cluster)
        else:
            self.report(f"other members approve it with: bft approve {identifier(proposal)}")
        return proposal

    async def _in_force(self, proposal: PendingCommand, cluster: ClusterConfig) -> None:
        if isinstance(decode_result(proposal.outcome), NotOk):
            raise BftError(f"proposal {identifier(proposal)} came to nothing: {state(proposal, 0, cluster)}")
        # The next epoch would refuse the requests of a member that leaves.
        if proposal.kind is CommandKind.MEMBERS and Change.decode(proposal.command).leaves != self.admin.member:
            await self.admin.end_epoch(cluster.epoch)
