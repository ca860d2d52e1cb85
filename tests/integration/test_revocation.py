"""Revoking a stolen client key in a running cluster permanently ends its sessions, reads, watches and connections."""

import asyncio
import json
from contextlib import AsyncExitStack, suppress

import pytest

import bft
from bft.cli import main
from bft.client.admin import Admin, StateReader
from bft.common.codec import Query, Watch, encode_frame
from bft.errors import ExitCode
from bft.kv import encode_get
from bft.ops.status import observation
from bft.storage.backup import open_certificate
from bft_crypto.cutoffs import decode_cutoff
from tests.helpers.nodes.cluster import (
    RawClient,
    add_client,
    identity_of,
    make_cluster,
    replica_config,
    running,
    running_cluster,
    until_all_executed,
)
from tests.helpers.nodes.fake_replicas import until
from tests.helpers.nodes.revocation_lists import sign


def revoked_at(node) -> int:
    """The number of certificates that a replica knows as revoked."""
    lists = node.executor.admin_commands.revocations.lists.values()
    return sum(decode_cutoff(entry) is None for listed in lists for entry in listed.serials)


async def test_a_revoked_client_loses_all_access_and_others_are_unaffected(tmp_path):
    make_cluster(tmp_path, checkpoint_interval=4, window=8)
    for name in ("alice", "bob"):
        add_client(tmp_path, name)
    async with running_cluster(tmp_path) as nodes, bft.connect(tmp_path, identity="bob", timeout=60) as bob:
        async with bft.connect(tmp_path, identity="alice", timeout=60) as alice:
            revision = await alice.put(b"a", b"1")
            watch = alice.watch(b"a", since=revision)
            assert (await anext(watch)).revision == revision
            revocations = sign(tmp_path, "alice")
            assert await Admin(bob).revoke(revocations) == revocations
            for refused in (
                anext(watch),
                alice.put(b"a", b"2"),
                alice.get(b"a", consistency="linearizable"),
                alice.prove_stored(b"a"),
            ):
                with pytest.raises(bft.NotAuthorised, match="revoked"):
                    await refused
        assert await bob.put(b"b", b"1") > revision
        entry = await bob.get(b"a", consistency="linearizable")
        assert entry is not None
        assert entry.value == b"1"
        await until(lambda: all(len(node.rounds.connections.of_clients) == 1 for node in nodes))
    async with running_cluster(tmp_path):
        async with bft.connect(tmp_path, identity="bob", timeout=60) as bob:
            await bob.put(b"b", b"2")
        with pytest.raises(bft.NotAuthorised, match="revoked"):
            async with bft.connect(tmp_path, identity="alice", timeout=60):
                pass


async def test_revoking_updates_the_cluster_and_repairs_an_outdated_ca_directory(tmp_path, capfd):
    make_cluster(tmp_path)
    for name in ("alice", "eve", "bob"):
        add_client(tmp_path, name)
    latest = tmp_path / "ca" / "revoked.crl"

    async def revoke(*arguments: str) -> int:
        return await asyncio.to_thread(main.run, ["ca", "revoke", str(tmp_path), *arguments, "--as", "bob"])

    assert await revoke("alice", "--timeout", "0.5") == ExitCode.UNAVAILABLE
    assert f"retry with `bft ca revoke {tmp_path}`" in capfd.readouterr().err
    async with running_cluster(tmp_path) as nodes:
        assert await revoke() == ExitCode.OK
        await until(lambda: all(revoked_at(node) == 1 for node in nodes))
        latest.unlink()
        assert await revoke("eve") == ExitCode.OK
        await until(lambda: all(revoked_at(node) == 2 for node in nodes))
        for name in ("alice", "eve"):
            with pytest.raises(bft.NotAuthorised, match="revoked"):
                async with bft.connect(tmp_path, identity=name, timeout=60):
                    pass


async def test_an_outdated_ca_with_a_higher_list_number_cannot_undo_revocations(tmp_path):
    make_cluster(tmp_path)
    for name in ("alice", "eve", "mallory", "bob"):
        add_client(tmp_path, name)
    latest = tmp_path / "ca" / "revoked.crl"
    async with running_cluster(tmp_path) as nodes, bft.connect(tmp_path, identity="bob", timeout=60) as bob:
        await Admin(bob).revoke(sign(tmp_path, "alice"))
        latest.unlink()
        sign(tmp_path, "eve")
        command = ["ca", "revoke", str(tmp_path), "mallory", "--as", "bob"]
        assert await asyncio.to_thread(main.run, command) == ExitCode.OK
        await until(lambda: all(revoked_at(node) == 3 for node in nodes))


async def test_the_doctor_reports_differing_revocation_lists_in_the_cluster_and_ca(tmp_path, monkeypatch, capfd):
    """If `bft ca revoke` was killed or got no answer, `bft ca show` says revoked but alice is still admitted."""
    make_cluster(tmp_path)
    add_client(tmp_path, "alice")
    async with running_cluster(tmp_path) as nodes, bft.connect(tmp_path, identity="test", timeout=60) as client:

        async def findings() -> str:
            documents = {node.config.listen_admin: json.dumps(node.status()) for node in nodes}
            monkeypatch.setattr(observation, "fetch_json", lambda address, _: json.loads(documents[address]))
            await asyncio.to_thread(main.run, ["doctor", str(tmp_path)])
            told: str = capfd.readouterr().out
            return told

        assert "revoke" not in await findings()
        revocations = sign(tmp_path, "alice")
        assert f"`bft ca revoke {tmp_path}` to update the cluster" in await findings()
        await Admin(client).revoke(revocations)
        await until(lambda: all(revoked_at(node) for node in nodes))
        assert "revoke" not in await findings()
        (tmp_path / "ca" / "revoked.crl").unlink()
        assert f"the next `bft ca revoke {tmp_path}` will import it" in await findings()


async def test_an_administrator_that_revokes_itself_learns_of_the_revocation(tmp_path):
    make_cluster(tmp_path)
    add_client(tmp_path, "alice")
    async with running_cluster(tmp_path), bft.connect(tmp_path, identity="alice", timeout=60) as alice:
        with suppress(bft.NotAuthorised):  # the connections may close before the answers are sent
            await Admin(alice).revoke(sign(tmp_path, "alice"))
        with pytest.raises(bft.NotAuthorised):
            await alice.put(b"a", b"1")


@pytest.mark.parametrize("question", [Query(1, (encode_get(b"a"),)), Watch(0, 1, encode_get(b"a"))])
async def test_a_replica_catching_up_leaks_no_later_writes_to_a_revoked_client(tmp_path, monkeypatch, question):
    monkeypatch.setattr("bft.replica.rounds.turns.PEER_NS", 1 << 60)
    cluster = make_cluster(tmp_path, durability="memory")
    add_client(tmp_path, "alice")
    async with (
        running_cluster(tmp_path) as nodes,
        bft.connect(tmp_path, identity="test", timeout=60) as client,
        RawClient(tmp_path, cluster, "alice") as alice,
    ):
        await alice.register()
        await until_all_executed(nodes)
        laggard = nodes[3]
        await until(lambda: laggard.core.readable)
        run, laggard.rounds.run = laggard.rounds.run, lambda: None  # type: ignore[method-assign]  # as behind a slow disk
        await Admin(client).revoke(sign(tmp_path, "alice"))
        await client.put(b"a", b"secret")
        alice.writers[3].write(encode_frame(question))
        await until(lambda: "alice" in [account.name for account in laggard.rounds.accounts.ready_tenants])
        laggard.rounds.run = run  # type: ignore[method-assign]
        laggard.wake()
        await asyncio.wait(alice.tasks)  # all replicas have closed her connections
    assert not any(b"secret" in encode_frame(answer) for answer in alice.answers)


async def test_a_revoked_administrator_cannot_read_the_state(tmp_path):
    cluster = make_cluster(tmp_path)
    async with running_cluster(tmp_path) as nodes, bft.connect(tmp_path, identity="test", timeout=60) as client:
        await Admin(client).revoke(sign(tmp_path, "admin"))
        await until_all_executed(nodes)
        reader = StateReader(cluster, identity_of(tmp_path, "admin"), open_certificate, lambda *_: None)
        with pytest.raises(bft.NotAuthorised, match="certificate revoked"):
            await reader.read()


async def test_a_replica_enforces_revocations_received_by_state_transfer(tmp_path):
    make_cluster(tmp_path, checkpoint_interval=4, window=8, archive_batches_max=4)
    add_client(tmp_path, "alice")
    async with AsyncExitStack() as stack:
        for replica in range(3):
            await stack.enter_async_context(running(replica_config(tmp_path, replica)))
        client = await stack.enter_async_context(bft.connect(tmp_path, identity="test", timeout=60))
        await Admin(client).revoke(sign(tmp_path, "alice"))
        for number in range(40):
            await client.put(b"k%d" % number, b"v")
        late = await stack.enter_async_context(running(replica_config(tmp_path, 3)))
        await until(lambda: revoked_at(late) == 1)
        assert late.counters.executed_batches < 40
        reader = StateReader(
            late.config.cluster,
            identity_of(tmp_path, "alice"),
            open_certificate,
            lambda *_: None,
        )
        with pytest.raises(bft.NotAuthorised, match="replicas 0, 1, 2, 3: certificate revoked"):
            await reader.read()
