"""A revoked name is not served, whichever of its certificates the revoking copy of the directory knows."""

import asyncio
import shutil
from datetime import UTC, datetime, timedelta
from pathlib import Path
from unittest.mock import patch

import pytest

import bft
from bft.errors import ExitCode
from bft.governance.versions import Versions
from bft.protocol.rules.versions import NEWEST
from bft_crypto import ca
from tests.helpers.nodes.cluster import make_cluster, running_cluster
from tests.integration.test_full_revocation_list import is_admitted, run


class FastClock(datetime):
    @classmethod
    def now(cls, tz=None):
        return datetime.now(tz) + timedelta(minutes=50)


async def with_copy(tmp_path: Path, version: int, *options: str) -> tuple[Path, Path]:
    home, copy = tmp_path / "home", tmp_path / "copy"
    make_cluster(home, versions=Versions(version, 1))
    assert await run("ca", "issue", home, "alice", *options) == ExitCode.OK
    shutil.copytree(home, copy, ignore=shutil.ignore_patterns("replica-*"))
    return home, copy


@pytest.mark.parametrize("version", [3, NEWEST])
async def test_a_copy_revokes_certificates_that_it_does_not_know(tmp_path, version):
    home, copy = await with_copy(tmp_path, version)
    assert await run("ca", "renew", home, "alice") == ExitCode.OK
    with patch.object(ca, "datetime", FastClock):
        assert await run("ca", "issue", home, "alice", "--out", home / "clients" / "second") == ExitCode.OK
    async with running_cluster(home):
        async with bft.connect(home, identity="second", timeout=60) as thief:
            assert await run("ca", "revoke", copy, "alice") == ExitCode.OK
            with pytest.raises(bft.NotAuthorised, match="revoked"):
                await thief.put(b"k", b"v")
        assert not await is_admitted(home, "alice")

        with patch.object(ca, "BACKDATE", timedelta()):  # the other copy renews the stolen key much later
            assert await run("ca", "renew", home, "alice") == ExitCode.OK
        assert not await is_admitted(home, "alice")

        assert await run("ca", "issue", copy, "alice") == ExitCode.OK
        assert await is_admitted(copy, "alice")
        assert await run("ca", "revoke", home, "alice") == ExitCode.OK
        assert not await is_admitted(copy, "alice")


async def test_a_copy_revokes_all_older_clients_including_those_that_it_does_not_know(tmp_path):
    home, copy = await with_copy(tmp_path, NEWEST)
    assert await run("ca", "issue", home, "bob") == ExitCode.OK
    assert await run("ca", "issue", copy, "ops", "--admin") == ExitCode.OK
    async with running_cluster(home):
        await asyncio.sleep(1)  # the times of certificates are whole seconds
        now = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%S}"
        assert await run("ca", "revoke", copy, "--issued-before", now, "--as", "ops") == ExitCode.OK
        assert [await is_admitted(home, "bob"), await is_admitted(copy, "ops")] == [False, True]


@pytest.mark.parametrize(("version", "code"), [(5, ExitCode.CONFIGURATION), (NEWEST, ExitCode.OK)])
async def test_an_administrators_name_is_revoked_or_the_command_asks_for_an_upgrade(tmp_path, capfd, version, code):
    home, copy = await with_copy(tmp_path, version, "--admin")
    assert await run("ca", "issue", home, "alice", "--admin", "--out", home / "clients" / "second") == ExitCode.OK
    async with running_cluster(home):
        assert await run("ca", "revoke", copy, "alice") == code
        assert ("bft cluster upgrade" in capfd.readouterr().err) == (code != ExitCode.OK)
        assert [await is_admitted(home, name) for name in ("alice", "second", "test")] == [False, False, True]
