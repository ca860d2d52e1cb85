"""Companies that share a running cluster can write only their own keys, whatever they try."""

import asyncio
import tomllib

import pytest

import bft
from bft.cli import main
from bft.client import NotAuthorised
from bft.client.admin import StateReader
from bft.errors import ExitCode
from bft.governance.policy import Policy
from bft.ops.directory import ClusterDirectory
from bft.ops.status.observation import _fetch_body, observe
from bft.replica.monitoring.server import MonitoringServer
from bft.storage.backup import open_certificate
from tests.helpers.nodes.cluster import add_client, identity_of, make_cluster, running_cluster, until_all_executed

POLICY = """
access_control = true
roles.north.readwrite = ["north/*"]
roles.south.readwrite = ["south/*"]
grants = { north = ["north"], south = ["south"], admin = ["root"] }
"""
QUOTA = 'quotas."north/" = { keys = 1, size = "1 MiB" }\n'
NEW_ROLE = 'roles.new.read = ["new"]\n'


async def apply(directory, policy: str) -> None:
    (directory / "policy.toml").write_text(policy)
    command = ["policy", "apply", str(directory / "policy.toml"), "--cluster", str(directory)]
    assert await asyncio.to_thread(main.run, command) == ExitCode.OK


async def assert_only_an_administrator_sees_the_prefix(directory, node) -> None:
    server = MonitoringServer(node.config.listen_admin, node, node.network.strangers)
    await server.start()
    try:
        for path in ("/status", "/status?root", "/metrics"):
            page = await asyncio.to_thread(_fetch_body, node.config.listen_admin, path, 60)
            assert b"prefix 1" in page
            assert b"north/" not in page
        (seen,) = await asyncio.to_thread(observe, ClusterDirectory.open(directory), [0])
        assert seen.status.quotas[0].scope == "north/"
    finally:
        await server.stop()


async def test_companies_can_read_and_write_only_as_the_policy_allows(tmp_path, capfd):
    cluster = make_cluster(tmp_path, checkpoint_interval=4, window=8)
    for name in ("north", "south"):
        add_client(tmp_path, name)
    async with running_cluster(tmp_path) as nodes, bft.connect(tmp_path, identity="north", timeout=60) as north:
        watch = north.watch(b"", since=1)
        await north.put(b"south/price", b"100")
        assert (await anext(watch)).events[0].key == b"south/price"
        backup = StateReader(cluster, identity_of(tmp_path, "admin"), open_certificate, lambda *_: None)
        await apply(tmp_path, POLICY)

        assert await north.put(b"north/price", b"90") > 0
        async with bft.connect(tmp_path, identity="south", timeout=60) as south:
            await south.put(b"south/price", b"80")
            with pytest.raises(bft.ApplicationError, match="south is not allowed to write 'north/price'"):
                await south.put(b"north/price", b"1")
        for refused in (
            anext(watch),  # it began while access control was disabled
            north.get(b"south/price"),
            north.get(b"south/price", consistency="linearizable"),
        ):
            with pytest.raises(bft.ApplicationError, match="north is not allowed to read"):
                await refused
        await until_all_executed(nodes)
        with pytest.raises(bft.NoProof, match="may not read all keys"):
            await north.prove(b"north/price")

        certificate, _ = await backup.read()
        assert open_certificate(certificate, cluster).seq > 0
        await apply(tmp_path, "revision = 1\n" + POLICY + QUOTA)
        with pytest.raises(bft.ApplicationError, match="quota of 'north/' is 1 keys"):
            await north.put(b"north/more", b"")
        await until_all_executed(nodes)
        assert nodes[0].status()["quotas"][1] == {"scope": "north/", "unit": "keys", "used": 1, "limit": 1}
        await assert_only_an_administrator_sees_the_prefix(tmp_path, nodes[0])
        await look_at_the_audit_trail(tmp_path, capfd)
        assert await asyncio.to_thread(main.run, ["policy", "show", "--cluster", str(tmp_path)]) == ExitCode.OK
        shown = capfd.readouterr().out
        assert tomllib.loads(shown) == tomllib.loads("revision = 3\n" + POLICY + QUOTA + NEW_ROLE)


async def look_at_the_audit_trail(directory, capfd):
    """Save the trail twice, with a change between, and verify the trail with the public keys alone."""
    saved, keys = directory / "trail", directory / "cluster.toml"

    async def audit(*words: object) -> str:
        capfd.readouterr()
        assert await asyncio.to_thread(main.run, ["audit", "--cluster", *map(str, words)]) == ExitCode.OK
        told: str = capfd.readouterr().out
        return told

    listed = await audit(directory, "--as", "admin")
    assert "+ access control" in listed
    assert '+ quota of "north/*": 1 MiB, 1 keys' in listed
    await audit(directory, "--as", "admin", "--save", saved)
    await apply(directory, "revision = 2\n" + POLICY + QUOTA + NEW_ROLE)
    assert "+ role new" in await audit(directory, "--as", "admin", "--save", saved)
    assert len(list(saved.iterdir())) == 2
    checked = await audit(keys, "--check", saved)
    rows = [line for line in listed.splitlines() if " UTC " in line and "owner" in line]
    assert len(rows) == 2
    assert set(rows) <= set(checked.splitlines())
    assert "valid: these are all changes until" in checked
    min(saved.iterdir()).unlink()
    assert "valid: these are all changes from line 3 on, until" in await audit(keys, "--check", saved)


async def test_a_backup_requires_permission_to_read_all_keys(tmp_path):
    cluster = make_cluster(tmp_path, checkpoint_interval=4, window=8, policy=Policy([("access-control",)]))
    async with running_cluster(tmp_path), bft.connect(tmp_path, identity="admin", timeout=60):
        with pytest.raises(NotAuthorised, match="a backup takes the right to read all keys"):
            await StateReader(cluster, identity_of(tmp_path, "admin"), open_certificate, lambda *_: None).read()


@pytest.mark.parametrize("is_shown", [True, False], ids=["printed by show", "written by hand"])
async def test_an_outdated_policy_file_cannot_restore_a_removed_permission(tmp_path, capfd, is_shown):
    async def policy(*words: object) -> tuple[int, str]:
        capfd.readouterr()
        code = await asyncio.to_thread(main.run, ["policy", *map(str, words), "--cluster", str(tmp_path)])
        return code, "".join(capfd.readouterr())

    make_cluster(tmp_path)
    stale = tmp_path / "stale.toml"
    async with running_cluster(tmp_path):
        await apply(tmp_path, POLICY)
        _, shown = await policy("show")
        stale.write_text(shown + '[quotas."a/"]\nkeys = 1\n' if is_shown else POLICY + QUOTA)
        await apply(tmp_path, "revision = 1\n" + POLICY.replace(', admin = ["root"]', ""))
        assert "admin loses the role root" in capfd.readouterr().out
        assert await policy("apply", tmp_path / "policy.toml") == (
            0,
            "nothing to do: this policy is already in force\n",
        )

        code, said = await policy("apply", stale)
        assert (code, "revision 2 is in force" in said) == (ExitCode.CONFIGURATION, True)
        stale.write_text((await policy("show"))[1] + '[quotas."a/"]\nkeys = 1\n')  # as the message says
        assert 'effects:\n  the quota of "a/*" goes' in (await policy("apply", stale, "--dry-run"))[1]
        assert (await policy("apply", stale))[0] == ExitCode.OK
        assert "root" not in (await policy("show"))[1]
