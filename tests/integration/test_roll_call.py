"""One faulty member cannot prevent a membership change from being proposed, or a newcomer from answering."""

import asyncio
from dataclasses import replace

from msgspec import structs

from bft.common.codec import Limits
from bft.common.config.first_values import first_values
from bft.common.net.connection import ConnectionSettings, TlsConnection
from bft.common.proofs.changes import MemberChange
from bft.common.proofs.epochs import Epochs
from bft.governance.pending_commands import CommandKind
from bft.ops.governance.approvals import Administrator
from bft.replica.identity import OwnIdentity
from bft.replica.local_releases import LocalReleases
from bft.replica.non_member import NonMember
from tests.helpers.execution.consortium import FOUR
from tests.helpers.nodes.cluster import give_new_key, make_cluster, replica_config, replica_identity, running_cluster
from tests.helpers.nodes.fake_replicas import until


async def test_a_member_cannot_block_its_removal_by_withdrawing_its_own_proposal(tmp_path, monkeypatch):
    make_cluster(tmp_path, members=FOUR, threshold=3)
    removal = MemberChange(2, leaves="west").encode()
    async with (
        running_cluster(tmp_path),
        Administrator.open(tmp_path / "west") as west,
        Administrator.open(tmp_path / "north") as north,
    ):
        bait, approve = await west.propose(CommandKind.MEMBERS, removal), north.admin.approve

        async def after_withdrawal(*arguments, **options):
            await west.admin.reject(bait, west.key)
            return await approve(*arguments, **options)

        monkeypatch.setattr(north.admin, "approve", after_withdrawal)
        proposal = await north.propose(CommandKind.MEMBERS, removal)
    assert (proposal.proposer, proposal.outcome) == ("north", b"")


class _Mute:
    def on_open(self, connection: TlsConnection) -> None:
        pass

    on_readable = on_written = on_closed = on_open


async def test_a_newcomer_keeps_one_connection_per_replica(tmp_path):
    cluster = make_cluster(tmp_path)
    config, limits = replica_config(tmp_path, 3), Limits.of(cluster.parameters)
    entry = structs.replace(cluster.replicas[3], public_key=give_new_key(tmp_path, 3).public.raw)
    expected = replace(cluster, replicas=(*cluster.replicas[:3], entry))
    newcomer = asyncio.ensure_future(
        NonMember(config, OwnIdentity(config), Epochs((cluster,)), LocalReleases(config)).run()
    )
    connections: list[TlsConnection] = []
    try:
        await asyncio.sleep(0)
        for replica in (0, 1, 1, 1):
            own = replica_identity(tmp_path, replica)
            settings = ConnectionSettings(
                expected, own.subject, limits, limits.roll_call, first_values=first_values(cluster)
            )
            connections.append(await TlsConnection.dial(entry.peer, 3, own.client_contexts()[0], settings, _Mute()))
            await connections[-1].begun
        await until(lambda: [each.read() or each.is_open for each in connections] == [True, False, False, True])
    finally:
        for connection in connections:
            connection.close()
        newcomer.cancel()
        await asyncio.gather(newcomer, return_exceptions=True)
