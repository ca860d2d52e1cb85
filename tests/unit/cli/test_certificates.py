"""Certificate expiry, renewal and revocation."""

import json
import shutil
import time
from datetime import datetime, timedelta
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_private_key

from bft.common.config.replica import load_replica
from bft.errors import ExitCode
from bft.replica.identity import OwnIdentity
from bft_crypto.ca import CertificateAuthority, never_expires
from bft_crypto.certificates import Certificate, Role
from bft_crypto.cutoffs import decode_cutoff
from bft_crypto.keys import PrivateKey


def certificate(cluster: Path, name: str) -> Certificate:
    return Certificate.from_pem((cluster / "clients" / name / "client.crt").read_bytes())


def revoke(bft, cluster: Path, *arguments: str):
    """Run `bft ca revoke`, which signs the revocation list even though no replica is running."""
    result = bft("ca", "revoke", cluster, *arguments, "--timeout", "0.05")
    assert result.code == ExitCode.UNAVAILABLE, result.err
    return result


def revoked(cluster: Path) -> frozenset[int]:
    revocations = CertificateAuthority.load(cluster / "ca").revocations
    return frozenset([each for each in (revocations.serials if revocations else ()) if decode_cutoff(each) is None])


def test_revoking_while_the_cluster_is_down_saves_the_list_and_suggests_retrying(bft, cluster):
    result = revoke(bft, cluster, "default")
    assert result.err.count("\n") == 1
    assert f"`bft ca revoke {cluster}`" in result.err
    assert revoked(cluster) == {certificate(cluster, "default").serial}


def test_sending_the_list_again_changes_nothing(bft, cluster):
    revoke(bft, cluster, "default")
    signed = (cluster / "ca" / "revoked.crl").read_bytes()
    revoke(bft, cluster)
    assert (cluster / "ca" / "revoked.crl").read_bytes() == signed


def test_a_revoked_key_is_not_certified_again(bft, cluster, tmp_path):
    (tmp_path / "old.pub").write_bytes(
        load_pem_private_key((cluster / "clients" / "default" / "client.key").read_bytes(), password=None)
        .public_key()
        .public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
    )
    revoke(bft, cluster, "default")
    result = bft("ca", "issue", cluster, "default", "--public-key", tmp_path / "old.pub")
    assert result.code == ExitCode.CONFIGURATION
    assert "create a new key" in result.err


def test_revoking_a_name_also_revokes_its_older_and_exported_certificates(bft, cluster, tmp_path):
    """An attacker who stole the client's key may also have the certificate from before the renewal."""
    serials = {certificate(cluster, "default").serial}
    bft("ca", "renew", cluster, "default")
    serials.add(certificate(cluster, "default").serial)
    bft("ca", "issue", cluster, "default", "--out", tmp_path / "elsewhere")
    serials.add(Certificate.from_pem((tmp_path / "elsewhere" / "client.crt").read_bytes()).serial)
    revoke(bft, cluster, "default")
    assert len(serials) == 3
    assert revoked(cluster) == serials


def test_a_superseded_certificate_is_revoked_even_if_the_ca_had_no_copy(bft, cluster):
    """The CAs of older clusters kept no copies of the first certificates that they issued."""
    serials = {certificate(cluster, "default").serial}
    shutil.rmtree(cluster / "ca" / "issued")
    bft("ca", "renew", cluster, "default")
    serials.add(certificate(cluster, "default").serial)
    revoke(bft, cluster, "default")
    assert revoked(cluster) == serials


@pytest.mark.parametrize("is_forged", [True, False])
def test_a_planted_certificate_cannot_cause_another_client_to_be_revoked(bft, cluster, monkeypatch, is_forged):
    for name in ("alice", "bob"):
        bft("ca", "issue", cluster, name)
    alice, bob = certificate(cluster, "alice"), certificate(cluster, "bob")
    planted = bob.pem
    if is_forged:
        stranger = CertificateAuthority.create(cluster / "other", alice.subject_identity.member)
        monkeypatch.setattr("cryptography.x509.random_serial_number", lambda: bob.serial)
        planted = stranger.issue_client("alice", PrivateKey.generate().public)
    (cluster / "clients" / "alice" / "client.crt").write_bytes(planted)
    revoke(bft, cluster, "alice")
    assert revoked(cluster) == {alice.serial}


def test_one_certificate_can_be_revoked_by_its_serial_number(bft, cluster):
    serial = certificate(cluster, "default").serial
    bft("ca", "renew", cluster, "default")
    revoke(bft, cluster, "--serial", f"{serial:X}")
    assert revoked(cluster) == {serial}


@pytest.mark.parametrize("arguments", [["admin"], ["default", "--as", "default"]])
def test_an_identity_cannot_submit_its_own_revocation(bft, cluster, arguments):
    result = bft("ca", "revoke", cluster, *arguments)
    assert result.code == ExitCode.USAGE
    assert "--as" in result.err
    assert revoked(cluster) == frozenset()


@pytest.mark.parametrize(
    ("arguments", "code"),
    [
        ([], ExitCode.USAGE),
        (["--serial", "xyz"], ExitCode.USAGE),
        (["nobody"], ExitCode.ENVIRONMENT),
        (["default", "--as", "nobody"], ExitCode.ENVIRONMENT),
        (["--issued-before", "2200-01-01"], ExitCode.USAGE),
    ],
)
def test_an_invalid_revoke_command_fails_without_revoking_anything(bft, cluster, arguments, code):
    result = bft("ca", "revoke", cluster, *arguments)
    assert result.code == code
    assert revoked(cluster) == frozenset()


def test_a_replica_certificate_cannot_be_revoked(bft, cluster):
    serial = Certificate.from_pem((cluster / "replica-0" / "replica.crt").read_bytes()).serial
    for arguments in (["replica-0"], ["--serial", f"{serial:x}"]):
        result = bft("ca", "revoke", cluster, *arguments)
        assert result.code == ExitCode.USAGE
        assert f"reconfigure {cluster} --replace" in result.err


def test_renewal_keeps_the_key_and_name_and_extends_the_expiry_date(bft, cluster):
    bft("ca", "issue", cluster, "alice", "--days", "2")
    old = certificate(cluster, "alice")
    assert bft("ca", "renew", cluster, "alice", "admin").code == ExitCode.OK
    new = certificate(cluster, "alice")
    assert (new.subject_identity, new.public_key) == (old.subject_identity, old.public_key)
    assert new.not_after > old.not_after
    assert PrivateKey.load(cluster / "clients" / "alice" / "client.key").public == new.public_key


def test_only_keys_that_leave_the_directory_expire_by_default(bft, cluster, tmp_path):
    bft("ca", "issue", cluster, "backups", "--admin")
    bft("ca", "issue", cluster, "alice", "--out", tmp_path / "alice")
    assert all(never_expires(certificate(cluster, name)) for name in ("default", "admin", "backups"))
    bft("ca", "renew", cluster, "alice")
    for path in (tmp_path / "alice" / "client.crt", cluster / "alice.crt"):
        assert Certificate.from_pem(path.read_bytes()).not_after < time.time_ns() + 826 * 86_400 * 10**9


def test_renewal_removes_the_end_beside_the_ca_and_never_adds_one(bft, cluster):
    bft("ca", "renew", cluster, "admin", "--days", "825")
    assert not never_expires(certificate(cluster, "admin"))
    shutil.rmtree(cluster / "clients" / "default")
    assert bft("ca", "renew", cluster, "default", "admin").out.count("never expires") == 2
    assert never_expires(certificate(cluster, "admin"))
    assert never_expires(Certificate.from_pem((cluster / "default.crt").read_bytes()))


@pytest.mark.parametrize("command", [("issue", "alice"), ("renew", "default"), ("revoke", "default")], ids=" ".join)
def test_ca_commands_report_a_wrong_system_clock(bft, cluster, monkeypatch, command):
    class Earlier(datetime):
        @classmethod
        def now(cls, tz=None):
            return datetime.now(tz) - timedelta(days=900)

    monkeypatch.setattr("bft_crypto.ca.datetime", Earlier)
    result = bft("ca", command[0], cluster, *command[1:])
    assert result.code == ExitCode.CONFIGURATION
    assert "the clock is wrong" in result.err


def test_the_expired_certificate_error_explains_how_to_renew(bft, cluster, monkeypatch):
    bft("ca", "renew", cluster, "default", "--days", "9")
    later = time.time_ns() + 10 * 86_400 * 10**9
    monkeypatch.setattr(time, "time_ns", lambda: later)
    result = bft("kv", "get", "x", "--cluster", cluster)
    assert result.code == ExitCode.CONFIGURATION
    assert f"has expired: renew it by running `bft ca renew {cluster} default`" in result.err


def test_a_replica_certificate_never_needs_renewal(bft, cluster, monkeypatch):
    result = bft("ca", "renew", cluster, "replica-2")
    assert result.code == ExitCode.USAGE
    assert "never expires" in result.err
    config, later = load_replica(cluster / "replica-2"), time.time_ns() + 50 * 365 * 86_400 * 10**9
    monkeypatch.setattr(time, "time_ns", lambda: later)
    assert OwnIdentity(config).subject.role is Role.REPLICA


def test_a_certificate_from_another_ca_cannot_be_renewed(bft, cluster, tmp_path):
    """Otherwise an attacker with write access to a client's directory could get their own key certified."""
    stranger = CertificateAuthority.create(tmp_path / "other", "owner")
    forged = stranger.issue_client("admin", PrivateKey.generate().public, Role.ADMIN)
    (cluster / "clients" / "default" / "client.crt").write_bytes(forged)
    assert bft("ca", "renew", cluster, "default").code == ExitCode.CONFIGURATION
    assert (cluster / "clients" / "default" / "client.crt").read_bytes() == forged


@pytest.mark.parametrize("name", ["nobody", "clients", "../default"])
def test_an_unknown_name_is_not_renewed(bft, cluster, name):
    assert bft("ca", "renew", cluster, name).code == (ExitCode.USAGE if "/" in name else ExitCode.ENVIRONMENT)


def test_a_revoked_client_can_be_reissued_a_certificate_but_cannot_renew(bft, cluster):
    revoke(bft, cluster, "default")
    result = bft("ca", "renew", cluster, "default")
    assert result.code == ExitCode.CONFIGURATION
    assert "bft ca issue" in result.err
    old = certificate(cluster, "default")
    assert bft("ca", "issue", cluster, "default").code == ExitCode.OK
    new = certificate(cluster, "default")
    assert new.public_key != old.public_key
    assert PrivateKey.load(cluster / "clients" / "default" / "client.key").public == new.public_key
    assert new.serial not in revoked(cluster)


def test_issue_explains_how_to_clean_up_after_an_interrupted_attempt(bft, cluster):
    (cluster / "clients" / "alice").mkdir()
    PrivateKey.generate().save(cluster / "clients" / "alice" / "client.key")
    result = bft("ca", "issue", cluster, "alice")
    assert result.code == ExitCode.ENVIRONMENT
    assert "remove the directory" in result.err
    assert "renew" not in result.err


def test_ca_show_marks_revoked_and_soon_to_expire_certificates(bft, cluster):
    bft("ca", "issue", cluster, "alice", "--days", "20")
    revoke(bft, cluster, "default")
    found = {c["identity"].split()[-1]: c["status"] for c in json.loads(bft("ca", "show", cluster, "--json").out)}
    assert (found["alice"], found["default"], found["admin"]) == ("expires soon", "revoked", "valid")


def test_a_certificate_can_be_renewed_without_the_client_directory(bft, cluster):
    bft("ca", "issue", cluster, "alice", "--days", "90")
    old = certificate(cluster, "alice")
    shutil.rmtree(cluster / "clients" / "alice")
    assert f"{cluster / 'alice.crt'}, valid until" in bft("ca", "renew", cluster, "alice").out
    new = Certificate.from_pem((cluster / "alice.crt").read_bytes())
    assert (new.public_key, new.subject_identity) == (old.public_key, old.subject_identity)
    assert new.serial != old.serial


def test_a_certificate_can_be_issued_from_a_public_key_alone(bft, cluster, tmp_path):
    key = PrivateKey.generate()
    public = load_pem_private_key(key.to_pem(), password=None).public_key()
    (tmp_path / "west.pub").write_bytes(public.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo))
    assert bft("ca", "issue", cluster, "west", "--admin", "--public-key", tmp_path / "west.pub").code == ExitCode.OK
    issued = Certificate.from_pem((cluster / "west.crt").read_bytes())
    assert (issued.public_key, issued.subject_identity.name) == (key.public, "west")
    assert not (cluster / "clients" / "west").exists()


def test_issue_rejects_a_file_that_is_not_a_public_key(bft, cluster, tmp_path):
    (tmp_path / "client.key").write_bytes(PrivateKey.generate().to_pem())
    result = bft("ca", "issue", cluster, "west", "--public-key", tmp_path / "client.key")
    assert result.code == ExitCode.CONFIGURATION
    assert "not a PEM public key" in result.err
