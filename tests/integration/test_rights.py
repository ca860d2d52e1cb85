"""Companies that share a running cluster write their own keys only, whatever way they try."""

import asyncio

import pytest

import bft
from bft.cli import main
from bft.client.admin import Admin, StateReader
from bft.client.identity import load_identity
from bft.errors import ExitCode, NoQuorum
from bft.governance.access_control import encode_access_command
from bft.storage.backup import open_certificate
from tests.integration.harness import add_client, make_cluster, running_cluster, until_all_executed
from tests.integration.test_state_reader import administrator


async def test_companies_write_their_own_keys_and_see_what_they_may(tmp_path, capfd):
    cluster = make_cluster(tmp_path, checkpoint_interval=4, window=8)
    for name in ("north", "south"):
        add_client(tmp_path, name)
    operator = load_identity(administrator(tmp_path), cluster)

    async def rights(*words: str) -> int:
        return await asyncio.to_thread(main.run, ["rights", *words, "--cluster", str(tmp_path), "--as", "root"])

    async with running_cluster(tmp_path) as nodes, bft.connect(tmp_path, identity="north", timeout=60) as north:
        watch = north.watch(b"", since=1)
        await north.put(b"south/price", b"100")
        assert (await anext(watch)).events[0].key == b"south/price"
        backup = StateReader(cluster, operator, open_certificate, lambda *_: None)
        for company in ("north", "south"):
            assert await rights("add-role", company) == ExitCode.OK
            assert await rights("grant-permission", company, "readwrite", f"{company}/", "--prefix") == ExitCode.OK
            assert await rights("grant-role", company, company) == ExitCode.OK
        assert await rights("enable") == ExitCode.FAILED
        assert "locked_out" in capfd.readouterr().err
        assert await rights("grant-role", "root", "root") == ExitCode.OK
        assert await rights("enable") == ExitCode.OK

        assert await north.put(b"north/price", b"90") > 0
        async with bft.connect(tmp_path, identity="south", timeout=60) as south:
            await south.put(b"south/price", b"80")
            with pytest.raises(bft.ApplicationError, match="south has no right to write 'north/price'"):
                await south.put(b"north/price", b"1")
        for refused in (
            anext(watch),  # it began while access control was disabled
            north.get(b"south/price"),
            north.get(b"south/price", consistency="linearizable"),
        ):
            with pytest.raises(bft.ApplicationError, match="north has no right to read"):
                await refused
        await until_all_executed(nodes)
        with pytest.raises(bft.NoProof, match="may not read all keys"):
            await north.prove(b"north/price")

        certificate, _ = await backup.read()
        assert open_certificate(certificate, cluster).seq > 0
        assert await rights("set-quota", "north/", "--keys", "1", "--mib", "1") == ExitCode.OK
        with pytest.raises(bft.ApplicationError, match="the quota of 'north/' is 1 keys, and this would make it 2"):
            await north.put(b"north/more", b"")
        assert nodes[0].status()["quotas"][1] == {"scope": "north/", "unit": "keys", "used": 1, "limit": 1}
        await look_at_the_audit_trail(tmp_path, capfd)
        assert await rights("show") == ExitCode.OK
        shown = capfd.readouterr().out
        assert "all keys that begin with 'north/'" in shown
        assert "1 MiB, 1 keys" in shown


async def look_at_the_audit_trail(directory, capfd):
    """Save the trail twice, with a change between, and verify the trail with the public keys alone."""
    saved, keys = directory / "trail", directory / "cluster.toml"

    async def audit(*words: object) -> str:
        capfd.readouterr()
        assert await asyncio.to_thread(main.run, ["audit", "--cluster", *map(str, words)]) == ExitCode.OK
        told: str = capfd.readouterr().out
        return told

    listed = await audit(directory, "--as", "root")
    assert "enable access control" in listed
    assert "set the quota of all keys that begin with 'north/' to 1 MiB and 1 keys" in listed
    await audit(directory, "--as", "root", "--save", saved)
    await asyncio.to_thread(main.run, ["rights", "add-role", "new", "--cluster", str(directory), "--as", "root"])
    assert "add the role new" in await audit(directory, "--as", "root", "--save", saved)
    assert len(list(saved.iterdir())) == 2
    checked = await audit(keys, "--check", saved)
    assert [line for line in listed.splitlines() if " UTC   root   " in line] == checked.splitlines()[3:12]
    assert "valid: these are all changes until" in checked
    min(saved.iterdir()).unlink()
    assert "valid: these are all changes from line 10 on, until" in await audit(keys, "--check", saved)


async def test_an_administrator_without_the_role_root_reads_no_backup(tmp_path):
    cluster = make_cluster(tmp_path, checkpoint_interval=4, window=8)
    who = load_identity(administrator(tmp_path), cluster)
    add_client(tmp_path, "boss")
    async with running_cluster(tmp_path) as nodes, bft.connect(tmp_path, identity=tmp_path / "clients/root") as client:
        for words in (("grant-role", "root", "root"), ("enable",), ("grant-role", "boss", "root")):
            await Admin(client).rights(encode_access_command(*words))
        async with bft.connect(tmp_path, identity="boss") as boss:
            await Admin(boss).rights(encode_access_command("revoke-role", "root", "root"))
        await until_all_executed(nodes)
        with pytest.raises(NoQuorum, match="a backup takes the role root"):
            await StateReader(cluster, who, open_certificate, lambda *_: None).read()
