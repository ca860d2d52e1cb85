"""No command replaces a user's file unless it is told to."""

import os
import stat
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from bft.common.output_files import write_numbered, write_output
from bft.errors import ExitCode

PRECIOUS = b"the only copy"


@pytest.fixture
def precious(cluster: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An existing file in the current directory, which contains the cluster."""
    monkeypatch.chdir(cluster.parent)
    monkeypatch.setenv("BFT_CLUSTER", str(cluster))
    Path("precious.svg").write_bytes(PRECIOUS)
    return Path("precious.svg")


@pytest.mark.parametrize(
    "words",
    [
        "kv put a 1 --receipt",
        "kv get a --consistency stale --proof",
        "kv watch a --metrics",
        "call --hex 00 --receipt",
        "receipt get --seq 1 --out",
        "receipt make archive --seq 1 --out",
        "receipt make archive --seq 1 --out new --tlog-proof",
        "receipt page --out",
        "journal sync archive --metrics",
        "backup acme --out",
        "sim --requests 1 --no-faults --draw",
    ],
)
def test_an_existing_file_is_refused_before_the_cluster_is_contacted(bft, precious, words):
    result = bft(*words.split(), precious)
    assert result.code == ExitCode.ENVIRONMENT  # no replica runs, so a call would have ended with another code
    assert "precious.svg" in result.err
    assert precious.read_bytes() == PRECIOUS


def test_overwrite_replaces_the_file_that_a_link_points_to(bft, precious):
    Path("link").symlink_to(precious)
    assert bft("receipt", "page", "--out", "link", "--overwrite").code == ExitCode.OK
    assert Path("link").is_symlink()
    assert b"<html" in precious.read_bytes()


def test_not_even_overwrite_replaces_a_special_file(bft, precious):
    os.mkfifo("pipe")
    assert bft("receipt", "page", "--out", "pipe", "--overwrite").code == ExitCode.ENVIRONMENT
    assert Path("pipe").is_fifo()


def test_a_gateways_key_is_replaced_only_on_request(bft, precious):
    assert bft("ca", "gateway", "front", "--host", "127.0.0.1").code == ExitCode.OK
    before = {path: path.read_bytes() for path in Path().glob("front*")}
    assert bft("ca", "gateway", "front", "--host", "127.0.0.1").code == ExitCode.ENVIRONMENT
    assert {path: path.read_bytes() for path in before} == before
    assert bft("ca", "gateway", "front", "--host", "127.0.0.1", "--overwrite").code == ExitCode.OK
    assert Path("front.key").read_bytes() != before[Path("front.key")]


def test_no_name_of_a_certificate_replaces_the_members_own_files(bft, precious, cluster):
    public = Ed25519PrivateKey.generate().public_key()
    Path("public.pem").write_bytes(public.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo))
    before = {path: path.read_bytes() for path in (cluster / "administrator.key", cluster / "ca.crt")}
    assert bft("ca", "gateway", "administrator", "--out", cluster).code == ExitCode.ENVIRONMENT
    assert bft("ca", "gateway", "ca", "--out", cluster, "--public-key", "public.pem").code == ExitCode.ENVIRONMENT
    assert "would replace" in bft("ca", "issue", "ca", "--public-key", "public.pem").err
    assert {path: path.read_bytes() for path in before} == before


def test_a_file_with_values_is_private_whatever_the_umask(tmp_path):
    umask = os.umask(0)
    try:
        write_output(tmp_path / "values", b"1", overwrite=False)
    finally:
        os.umask(umask)
    assert stat.S_IMODE((tmp_path / "values").stat().st_mode) == 0o600


def test_a_name_that_bft_chose_gets_a_number_only_if_it_holds_something_else(tmp_path):
    written = [write_numbered(tmp_path / "a.evidence", data).name for data in (b"1", b"2", b"1", b"3", b"2")]
    assert written == ["a.evidence", "a-2.evidence", "a.evidence", "a-3.evidence", "a-2.evidence"]
