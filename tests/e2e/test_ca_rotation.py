"""`bft member rotate ca` under running processes, none of which is restarted."""

import asyncio
import os
import re
import shutil
import signal
import ssl
import sys
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPSConnection
from subprocess import PIPE, Popen

import pytest

import bft
from bft.common.config import load_cluster
from bft.errors import ExitCode
from bft_crypto.ca import never_expires
from bft_crypto.certificates import Certificate
from bft_crypto.cutoffs import FOR_EVER, Holder, encode_cutoff
from bft_crypto.revocation import ENTRIES_MAX
from tests.helpers.etcd.served import free_address
from tests.helpers.processes.cluster import ENVIRONMENT, ProcessCluster, load, read_back, wait_until

WRITER = """
import sys, bft
with bft.sync.connect(sys.argv[1]) as client:
    for _ in sys.stdin:
        print(client.put(b"key", b""), flush=True)
"""


def rotate(cluster: ProcessCluster, *options: str) -> None:
    cluster.bft("member", "rotate", "ca", *options, "--cluster", cluster.directory)


@pytest.mark.slow
async def test_no_call_of_a_busy_client_fails_during_the_whole_rotation(running: ProcessCluster):
    async with bft.connect(running.directory) as client:
        async with client.lock(b"held", ttl=60) as lock, load(client) as seen:
            await seen.grows(by=20)
            await asyncio.to_thread(rotate, running)
            await asyncio.to_thread(rotate, running, "--finish")
            await seen.grows(by=100)
            lock.check()
        assert client.cluster.epoch == 2
        assert await read_back(client) == seen.done


@pytest.mark.slow
def test_a_replica_and_client_that_missed_the_rotation_reconnect_with_new_certificates(
    running: ProcessCluster, tmp_path
):
    away = tmp_path / "away"  # the client's machine, where the new certificate arrives late
    shutil.copytree(running.directory / "clients" / "default", away / "clients" / "default")
    shutil.copy(running.directory / "cluster.toml", away)
    with Popen([sys.executable, "-c", WRITER, away], stdin=PIPE, stdout=PIPE, text=True, env=ENVIRONMENT) as client:
        assert client.stdin is not None
        assert client.stdout is not None
        print(file=client.stdin, flush=True)
        first = int(client.stdout.readline())
        stopped = (client.pid, running.pid(3))
        for pid in stopped:
            os.kill(pid, signal.SIGSTOP)
        try:
            rotate(running)
            rotate(running, "--finish")
        finally:
            for pid in stopped:
                os.kill(pid, signal.SIGCONT)
        shutil.copy(running.directory / "clients" / "default" / "client.crt", away / "clients" / "default")
        wait_until(lambda: all(row["reachable"] for row in running.status()["replicas"]))
        print(file=client.stdin, flush=True)
        assert int(client.stdout.readline()) == first + 1


@pytest.mark.slow
def test_a_gateway_serves_its_callers_at_each_step_of_a_rotation(running: ProcessCluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    home, address = running.directory, free_address()
    renewed, gateway = home / "renewed", [sys.executable, "-m", "bft.cli.main", "http", str(home), "--listen", address]
    running.bft("ca", "gateway", home, "gateway", "--host", "127.0.0.1")
    running.bft("ca", "gateway", home, "alice")
    shutil.copy("alice.crt", "admitted.crt")

    def is_served(certificate: str = "alice.crt", trusted: str = "gateway-ca.crt") -> bool:
        context = ssl.create_default_context(cafile=trusted)
        context.load_cert_chain(certificate, "alice.key")
        with suppress(OSError), closing(HTTPSConnection(address, context=context, timeout=30)) as connection:
            connection.request("GET", "/readyz")
            return connection.getresponse().status == 200
        return False

    options = ["--certificate", "gateway.crt", "--key", "gateway.key", "--admit", "admitted.crt"]
    with Popen([*gateway, *options], env=ENVIRONMENT) as serving:
        try:
            wait_until(is_served)
            shutil.copy("gateway-ca.crt", "old-ca.crt")
            said = running.bft("member", "rotate", "ca", "--cluster", home)
            assert running.bft("member", "rotate", "ca", "--cluster", home) == said
            assert is_served()
            steps = zip(re.findall(r"copy (\S+)", said), ("alice.crt", "gateway-ca.crt", "gateway.crt"), strict=True)
            for source, target in steps:
                shutil.copy(source, target)
                assert is_served()
            assert "new certificates: alice" in running.bft("member", "rotate", "ca", "--finish", "--cluster", home)
            shutil.copy(renewed / "gateway-ca.crt", "gateway-ca.crt")
            wait_until(lambda: not is_served("admitted.crt"))
            assert is_served()
            assert not is_served(trusted="old-ca.crt")
            assert (tmp_path / "gateway-ca.crt").read_text().count("BEGIN") == 1
        finally:
            serving.terminate()


@pytest.mark.slow
def test_doctor_and_metrics_warn_about_a_client_still_using_its_old_certificate(running: ProcessCluster, tmp_path):
    running.bft("ca", "issue", running.directory, "alice", "--days", "1", "--out", tmp_path / "alice")
    running.bft("policy", "grant", "alice", "--write", "key", "--cluster", running.directory)
    running.bft("ca", "renew", running.directory, "alice")
    admin = load_cluster(running.directory).replicas[0].admin
    with bft.sync.connect(running.directory, identity=tmp_path / "alice") as client:
        client.put(b"key", b"")
        assert "the client alice uses a certificate that expires" in running.bft("doctor", running.directory)
        with closing(HTTPConnection(str(admin), timeout=30)) as connection:
            connection.request("GET", "/metrics")
            assert b'bft_certificate_expiry_timestamp_seconds{holder="alice"}' in connection.getresponse().read()


@pytest.mark.slow
def test_an_old_copy_of_the_ca_does_not_certify_a_revoked_key_again(running: ProcessCluster):
    certificate = running.directory / "clients" / "default" / "client.crt"
    revoked = certificate.read_bytes()
    running.bft("ca", "revoke", running.directory, "default")
    (running.directory / "ca" / "revoked.crl").unlink()
    rotate(running)
    assert certificate.read_bytes() == revoked


@pytest.mark.slow
def test_a_rotation_and_a_revocation_in_different_copies_do_not_undo_each_other(running: ProcessCluster, tmp_path):
    home, copy = running.directory, tmp_path / "copy"
    running.bft("ca", "issue", home, "alice", "--out", tmp_path / "first")
    shutil.copytree(home, copy, ignore=shutil.ignore_patterns("replica-*"))
    running.bft("ca", "issue", home, "alice")
    revoked = (home / "clients" / "alice" / "client.crt").read_bytes()
    running.bft("ca", "revoke", copy, "alice")
    rotate(running)
    assert (home / "clients" / "alice" / "client.crt").read_bytes() == revoked
    assert never_expires(Certificate.from_pem((home / "clients" / "admin" / "client.crt").read_bytes()))
    assert "both CAs" in running.bft("ca", "revoke", copy, "default", code=ExitCode.CONFIGURATION)


@pytest.mark.slow
def test_a_rotation_recovers_from_a_thiefs_bans_and_the_next_one_ignores_them(running: ProcessCluster, tmp_path):
    home, stolen = running.directory, tmp_path / "stolen"
    shutil.copytree(home, stolen, ignore=shutil.ignore_patterns("replica-*"))
    running.bft("ca", "issue", stolen, "thief", "--admin")
    ban = encode_cutoff(Holder("admin", b"", is_administrator=True).name_scope, FOR_EVER)
    running.bft("ca", "revoke", stolen, f"--serial={ban:x}", "--as", "thief")
    running.bft("ca", "issue", home, "rescue", "--admin")
    rotate(running, "--as", "rescue")
    rotate(running, "--finish", "--as", "rescue")
    shutil.rmtree(home / "clients" / "admin")
    running.bft("ca", "issue", home, "admin", "--admin")
    certificate = home / "clients" / "admin" / "client.crt"
    before = certificate.read_bytes()
    rotate(running)
    assert certificate.read_bytes() != before


@pytest.mark.slow
def test_a_ca_rotation_frees_up_a_full_revocation_list(running: ProcessCluster):
    home = running.directory
    running.bft("ca", "revoke", home, *[f"--serial={serial + 1:x}" for serial in range(ENTRIES_MAX)])
    assert "rotation of the CA" in running.bft("ca", "revoke", home, "default", code=ExitCode.CONFIGURATION)
    rotate(running)
    rotate(running, "--finish")
    running.bft("ca", "revoke", home, "default")
    assert "revoked" in running.bft("kv", "put", "k", "v", "--cluster", home, code=ExitCode.CONFIGURATION)
