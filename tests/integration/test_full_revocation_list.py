"""`bft ca revoke` when the certificates do not fit into the list, which holds only four entries here."""

import asyncio
import re
from datetime import UTC, datetime, timedelta
from unittest.mock import patch

import pytest

import bft
from bft.cli import main
from bft.errors import ExitCode
from bft.governance.versions import Versions
from bft.ops.founding.certificates import CertificateRegistry
from bft_crypto import ca
from tests.helpers.nodes.cluster import add_client, make_cluster, running_cluster
from tests.helpers.nodes.revocation_lists import sign


@pytest.fixture(autouse=True)
def _short_lists(monkeypatch):
    monkeypatch.setattr(ca, "ENTRIES_MAX", 4)


async def run(*words: object) -> int:
    return await asyncio.to_thread(main.run, list(map(str, words)))


def add_renewed(directory, name: str, renewals: int) -> None:
    add_client(directory, name)
    for _ in range(renewals):
        CertificateRegistry(directory).renew(name, days=1)


async def is_admitted(directory, name: str) -> bool:
    try:
        async with bft.connect(directory, identity=name, timeout=60) as client:
            await client.put(b"k", b"v")
    except bft.NotAuthorised:
        return False
    return True


async def test_a_revocation_cutoff_closes_a_connection_whose_certificate_has_expired(tmp_path):
    make_cluster(tmp_path, versions=Versions(3, 1))
    add_renewed(tmp_path, "portal", 5)
    async with running_cluster(tmp_path):
        ends = datetime.now(UTC) + timedelta(seconds=6)
        with patch.object(ca, "timedelta", lambda **_: ends - datetime.now(UTC)):
            CertificateRegistry(tmp_path).renew("portal", days=1)
        async with bft.connect(tmp_path, identity="portal", timeout=60) as thief:
            await asyncio.sleep((ends - datetime.now(UTC)).total_seconds() + 1)
            watch = thief.watch(b"k", since=await thief.put(b"k", b"v"))
            await anext(watch)
            assert await run("ca", "revoke", tmp_path, "portal") == ExitCode.OK
            with pytest.raises(bft.NotAuthorised):
                await anext(watch)


async def test_a_client_revoked_by_a_cutoff_needs_a_new_key(tmp_path):
    make_cluster(tmp_path, versions=Versions(3, 1))
    add_renewed(tmp_path, "portal", 5)
    sign(tmp_path, "portal")
    assert await run("ca", "renew", tmp_path, "portal") == ExitCode.CONFIGURATION
    assert await run("ca", "issue", tmp_path, "portal", "--days", 1) == ExitCode.OK
    async with running_cluster(tmp_path):
        assert await run("ca", "revoke", tmp_path) == ExitCode.OK
        assert await is_admitted(tmp_path, "portal")


async def test_a_full_list_is_compacted_to_make_room_for_another_revocation(tmp_path):
    make_cluster(tmp_path)
    add_renewed(tmp_path, "portal", 2)
    add_client(tmp_path, "eve")
    sign(tmp_path, "portal")
    async with running_cluster(tmp_path):
        assert await run("ca", "revoke", tmp_path) == ExitCode.OK
        assert await run("ca", "revoke", tmp_path, "eve") == ExitCode.OK
        assert [await is_admitted(tmp_path, name) for name in ("portal", "eve", "test")] == [False, False, True]


async def test_the_remedy_for_a_list_full_of_valid_certificates_works(tmp_path, capfd, monkeypatch):
    monkeypatch.setattr(ca, "ENTRIES_MAX", 9)
    monkeypatch.setattr(ca, "BAN_BACKDATE", ca.BACKDATE)  # as if the names had been revoked an hour ago
    make_cluster(tmp_path, versions=Versions(3, 1))
    for name in "abcde":
        add_client(tmp_path, name)
    async with running_cluster(tmp_path):
        assert await run("ca", "revoke", tmp_path, *"abcd") == ExitCode.OK
        await asyncio.sleep(1)  # the times of certificates are whole seconds
        assert await run("ca", "revoke", tmp_path, "e") == ExitCode.CONFIGURATION
        (remedy,) = re.findall(r"--issued-before [^,]+", capfd.readouterr().err)
        assert await run("ca", "renew", tmp_path, "test") == ExitCode.OK
        assert await run("ca", "revoke", tmp_path, "e", *remedy.split()) == ExitCode.OK
        assert [await is_admitted(tmp_path, name) for name in ("a", "e", "test")] == [False, False, True]
        assert await run("audit", "--cluster", tmp_path) == ExitCode.OK
        assert "revoke the certificates of all clients that begin by" in capfd.readouterr().out
