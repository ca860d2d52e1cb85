"""The simulator's Byzantine clients against nodes in this process, over real TLS and with real signatures."""

import asyncio
import random
import time

from msgspec.structs import replace

from bft.common.codec import encode_frame
from bft.consensus.scheduling.request_pool import ENTRY_BYTES
from bft.kv import encode_put
from bft.protocol.messages import Authenticated, Request
from bft.sim.byzantine_clients import NAMES, ClientContext, parse
from bft.sim.members import Members
from bft_crypto.ca import CertificateAuthority
from tests.helpers.nodes.cluster import PATIENT, RawClient, add_client, make_cluster, running_cluster

STRIKES = 3


def context_of(mallory: RawClient, heard: list[Authenticated[Request]], revocations: bytes) -> ClientContext:
    def forge(request: Request) -> Authenticated[Request]:
        return replace(mallory.signer.sign(request), signature=bytes(64))

    return ClientContext(
        key=mallory.key.public.raw,
        certificate=mallory.certificate,
        revocations=revocations,
        n=4,
        signer=mallory.signer,
        forge=forge,
        random=random.Random(1),
        time_ns=time.time_ns(),
        session=mallory.session,
        number=mallory.number + 1,
        heard=heard,
        members=Members(),
        register_new_name=lambda: heard[-1],  # a connection has one name, so a request of another name will do
    )


async def strike(mallory: RawClient, name: str, heard: list[Authenticated[Request]], revocations: bytes) -> None:
    """Sends the strike's frames; a replica that closes the connection is dialled again."""
    behaviour = parse(name)
    for _ in range(STRIKES):
        closed = [replica for replica, writer in mallory.writers.items() if writer.is_closing()]
        await mallory.connect(closed)
        for replica, request in behaviour.strike(context_of(mallory, heard, revocations)):
            mallory.writers[replica].write(encode_frame(request))
        mallory.number += behaviour.numbers
        await asyncio.sleep(0.02)


async def test_byzantine_clients_cannot_block_others_or_exceed_table_limits(tmp_path):
    """The simulator shows that none of them makes a timer expire; here that would depend on the machine's speed."""
    cluster = make_cluster(tmp_path, durability="os", **PATIENT)
    add_client(tmp_path, "mallory")
    async with (
        running_cluster(tmp_path) as nodes,
        RawClient(tmp_path, cluster) as alice,
        RawClient(tmp_path, cluster, "mallory") as mallory,
    ):
        await alice.register()
        await mallory.register()
        revocations = CertificateAuthority.load(tmp_path / "ca").revoke([1]).der
        heard: list[Authenticated[Request]] = []
        for name in NAMES:
            attack = asyncio.ensure_future(strike(mallory, name, heard, revocations))
            heard.append(alice.signer.sign(alice.request(encode_put(b"key", name.encode()))))
            await alice.submit(heard[-1].message)
            await attack
        await alice.call(encode_put(b"key", b"last"))
        assert [node.core.view for node in nodes] == [0] * 4
        limits = cluster.parameters
        for sizes in (node.core.sizes for node in nodes):
            assert sizes["pending"] <= limits.pending_bytes_max // ENTRY_BYTES
            assert sizes["sessions"] <= limits.sessions_per_client_max + 1
