"""A running cluster goes on with other replicas: the same state, clients and CA, and no way back."""

import asyncio
import time
from contextlib import suppress
from shutil import rmtree

import pytest

import bft
from bft.cli import main
from bft.config import load_cluster
from bft.errors import ExitCode, NoQuorum
from bft.ops.certificates import Register
from bft.ops.directory import Home
from bft.ops.ports import free_base_port
from bft.storage.backup import verify
from tests.integration.fake_replicas import until
from tests.integration.harness import add_client, make_cluster, running_cluster
from tests.integration.test_state_reader import administrator


async def reconfigure(directory, out, *arguments: str) -> int:
    port = str(free_base_port(7, apart=100))
    command = ["cluster", "reconfigure", str(directory), "--out", str(out), "--as", "root", "--base-port", port]
    return await asyncio.to_thread(main.run, [*command, *arguments])


@pytest.fixture
def old(tmp_path):
    """Four replicas, two clients, an administrator."""
    directory = tmp_path / "old"
    directory.mkdir()
    make_cluster(directory, checkpoint_interval=4, window=8, fast_reads=True)
    add_client(directory, "alice")
    administrator(directory)
    return directory


@pytest.mark.campaign
async def test_five_replicas_take_over_from_four_and_nothing_acknowledged_is_missing(old, tmp_path):
    new = tmp_path / "new"
    async with running_cluster(old) as nodes:
        async with bft.connect(old, identity="test", timeout=60) as late:
            with Register.open(old) as register:
                await late.revoke(register.revoke(register.find(["alice"], ())).der)
            revision = await late.put(b"b", b"last")
            assert await reconfigure(old, new, "--replicas", "5") == ExitCode.OK
            for refused in (late.put(b"b", b"too late"), late.get(b"b", consistency="linearizable")):
                with pytest.raises(bft.EpochEnded):
                    await refused
        await until(lambda: all(node.core.successor for node in nodes))
    async with running_cluster(new, 5):
        with pytest.raises(NoQuorum):
            async with bft.connect(old, identity="test", timeout=1):
                pass
        async with bft.connect(new, identity="test", timeout=60) as client:
            entry = await client.get(b"b")
            assert entry is not None
            assert (entry.value, entry.mod_revision) == (b"last", revision)
            assert await client.put(b"c", b"next") > revision
        with pytest.raises(bft.NotAuthorised, match="revoked"):
            async with bft.connect(new, identity="alice", timeout=60):
                pass


async def test_whoever_was_interrupted_says_the_same_again_and_nobody_makes_a_second_successor(
    old, tmp_path, monkeypatch, capfd
):
    first, second = tmp_path / "first", tmp_path / "second"
    async with running_cluster(old):
        with monkeypatch.context() as patch:
            patch.setattr("bft.cli.provision.write_genesis", lambda _, items: interrupted() if [*items] else None)
            assert await reconfigure(old, first) == 130
        assert "ending epoch 0: if this command is interrupted, give it again" in capfd.readouterr().err
        assert not first.exists()
        make_cluster(first)  # by somebody else
        assert await reconfigure(old, first) == ExitCode.ENVIRONMENT
        rmtree(first)
        assert await reconfigure(old, first, "--replicas", "7") == ExitCode.CONFIGURATION
        assert await reconfigure(old, first) == ExitCode.OK
        assert await reconfigure(old, second) == ExitCode.CONFIGURATION
        assert "has ended in favour of other replicas" in capfd.readouterr().err
        assert not second.exists()
    assert Home.open(first).config.epoch == 1


async def test_what_no_next_epoch_can_be_made_with_does_not_end_the_old_one(old, tmp_path):
    (tmp_path / "file").touch()
    async with running_cluster(old):
        assert await reconfigure(old, tmp_path / "new", "--host", "a b") == ExitCode.CONFIGURATION
        assert await reconfigure(old, tmp_path / "file" / "new") == ExitCode.ENVIRONMENT
        (old / "clients" / "alice" / "link").symlink_to("nowhere")
        assert await reconfigure(old, tmp_path / "new") == ExitCode.ENVIRONMENT
        async with bft.connect(old, identity="test", timeout=60) as client:
            assert await client.put(b"a", b"1")


async def test_whoever_was_interrupted_when_all_was_made_does_not_make_it_in_a_second_place(old, tmp_path, monkeypatch):
    """The same replicas in two directories would be two clusters, and each replica would contradict itself."""
    first, second = tmp_path / "first", tmp_path / "second"
    async with running_cluster(old):
        with monkeypatch.context() as patch:
            patch.setattr(
                "bft.cli.provision.sync_directory", lambda place: interrupted() if place == tmp_path else None
            )
            assert await reconfigure(old, first) == 130
        assert Home.open(first).config.epoch == 1
        assert await reconfigure(old, first) == await reconfigure(old, second) == ExitCode.CONFIGURATION
    assert not second.exists()
    assert not [*old.glob("ca/successor/**/*.key")]


async def test_of_two_who_reconfigure_at_a_time_one_makes_the_next_epoch(old, tmp_path):
    places = tmp_path / "first", tmp_path / "second"
    async with running_cluster(old):
        codes = await asyncio.gather(*(reconfigure(old, place) for place in places))
    assert sorted(codes) == [ExitCode.OK, ExitCode.CONFIGURATION]
    assert [place.exists() for place in places] == [code == ExitCode.OK for code in codes]


def interrupted() -> None:
    raise KeyboardInterrupt


async def test_a_fresh_backup_of_an_ended_epoch_has_every_write_before_its_end(old, tmp_path):
    """What is left to do if nobody has the successor's keys any more."""
    file = tmp_path / "backup"
    async with running_cluster(old), bft.connect(old, identity="test", timeout=60) as client:
        await client.put(b"b", b"last")
        with Register.open(old) as register:
            await client.end_epoch(register.authority.end_epoch(0, bytes(32), until_ns=time.time_ns() + 60 * 10**9))
        command = ["backup", str(old), "--out", str(file), "--fresh", "--as", "root"]
        assert await asyncio.to_thread(main.run, command) == ExitCode.OK
    state = verify(file, load_cluster(old)).state
    assert any(value.endswith(b"last") for _, value in state.items())


async def test_who_uses_the_ca_of_an_ended_epoch_is_sent_to_the_next_one(old, tmp_path, monkeypatch, capfd):
    """What is issued here nobody can revoke by its name there; whom the old replicas are told of is not shut out."""
    new = tmp_path / "new"
    revoke, issue, renew = ("revoke", "alice", "--as", "root"), ("issue", "bob"), ("renew", "alice")

    async def refused(command: str, *arguments: str) -> str:
        assert await asyncio.to_thread(main.run, ["ca", command, str(old), *arguments]) == ExitCode.CONFIGURATION
        told: str = capfd.readouterr().err
        return told

    async with running_cluster(old):
        with monkeypatch.context() as patch:
            patch.setattr("bft.cli.provision.write_genesis", lambda _, items: interrupted() if [*items] else None)
            assert await reconfigure(old, new) == 130
        assert "revoke in the directory of the next epoch" in await refused(*revoke)
        assert await reconfigure(old, new) == ExitCode.OK
        for command in (revoke, issue, renew):
            assert f"the cluster and its CA go on in {new}" in await refused(*command)


async def test_a_replica_of_the_old_epoch_does_not_start_on_data_of_the_new_one(old, tmp_path):
    """Directories that are mixed up would else make a correct replica contradict itself."""
    new = tmp_path / "new"
    async with running_cluster(old):
        assert await reconfigure(old, new) == ExitCode.OK
    async with running_cluster(new), bft.connect(new, identity="test", timeout=60) as client:
        await client.put(b"a", b"1")
    with suppress(FileNotFoundError):
        (old / "replica-0" / "data").rename(old / "replica-0" / "data.old")
    (new / "replica-0" / "data").rename(old / "replica-0" / "data")
    with pytest.raises(bft.BftError, match=r"belongs to replica 0 of cluster .*#1"):
        async with running_cluster(old, 1):
            pass
