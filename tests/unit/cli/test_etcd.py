"""A gateway requires authentication on any address that other machines can reach.

When `bft etcd import` fails, it prints one line that says what to do next.
"""

import socket
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import grpc
import pytest
from msgspec import structs

from bft.cli import main
from bft.common.config import load_cluster
from bft.errors import ExitCode
from bft.gateways.etcd.importer import Imported
from bft_crypto import ca
from tests.helpers.etcd.served import served


@pytest.mark.parametrize("command", ["etcd", "http"])
@pytest.mark.parametrize("address", ["0.0.0.0:2379", "[::]:2379", "10.0.0.5:2379", "example.org:2379"])
def test_listening_on_a_non_loopback_address_requires_a_certificate(
    tmp_path: Path, capsys, command: str, address: str
) -> None:
    assert main.run([command, str(tmp_path), "--listen", address]) == ExitCode.USAGE
    assert f"create with `bft ca gateway {tmp_path}`" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ("--certificate a.crt --key a.key", "pass --admit"),
        ("--admit alice.crt", "--admit requires TLS"),
        ("--member 10.0.0.6:2379", "form https://host:port"),
    ],
)
def test_invalid_gateway_options_are_rejected(tmp_path: Path, capsys, options: str, advice: str) -> None:
    assert main.run(["etcd", str(tmp_path), *options.split()]) == ExitCode.USAGE
    assert advice in capsys.readouterr().err


def test_an_invalid_certificate_file_is_reported_at_startup(tmp_path: Path, capsys) -> None:
    cluster = tmp_path / "c"
    assert main.run(["cluster", "init", str(cluster)]) == ExitCode.OK
    assert (
        main.run(["ca", "gateway", str(cluster), "gateway", "--host", "10.0.0.5", "--out", str(tmp_path)])
        == ExitCode.OK
    )
    certificate, key = tmp_path / "gateway.crt", tmp_path / "gateway.key"
    certificate.write_text("nothing")
    options = ["--listen", "10.0.0.5:2379", "--certificate", str(certificate), "--key", str(key)]
    assert main.run(["etcd", str(cluster), *options, "--admit", str(certificate)]) == ExitCode.CONFIGURATION
    assert f"could not load {certificate} and {key}" in capsys.readouterr().err


@pytest.mark.parametrize("order", [1, -1])
def test_clients_can_connect_while_the_member_has_two_cas(tmp_path: Path, monkeypatch, order: int):
    cluster, certificate, key = tmp_path / "c", tmp_path / "gateway.crt", tmp_path / "gateway.key"
    assert main.run(["cluster", "init", str(cluster)]) == ExitCode.OK
    old, new = ca.CertificateAuthority.load(cluster / "ca"), ca.CertificateAuthority.create(tmp_path / "ca", "owner")
    config = load_cluster(cluster)
    owner = structs.replace(config.members[0], authorities=(old.public, new.public)[::order])
    (cluster / "cluster.toml").write_text(replace(config, members=(owner,)).dump())
    for path, pem in zip((key, certificate), new.issue_gateway("gateway", ["127.0.0.1"], days=1), strict=True):
        path.touch(mode=0o600)
        path.write_bytes(pem)
    alice = new.issue_gateway("alice", [], days=1)
    (tmp_path / "alice.crt").write_bytes(alice[1])
    answers = []

    async def run(directory, listen, *, credentials, **_) -> None:
        mine = grpc.ssl_channel_credentials(new.gateway_pem, *alice)
        async with served(credentials=credentials) as address, grpc.aio.secure_channel(address, mine) as channel:
            answers.append(await channel.unary_unary("/etcdserverpb.Maintenance/Status")(b"", timeout=20))

    monkeypatch.setattr("bft.gateways.etcd.run.run", run)
    options = ["--listen", "10.0.0.5:2379", "--certificate", str(certificate), "--key", str(key)]
    assert main.run(["etcd", str(cluster), *options, "--admit", str(tmp_path / "alice.crt")]) == ExitCode.OK
    assert answers


# --- bft etcd import


@pytest.mark.parametrize(
    ("options", "advice", "code"),
    [
        ("--endpoint 10.0.0.9:2379", "form https://host:port", ExitCode.USAGE),
        ("--endpoint https://a:1 --cert a.crt", "--cert and --key must be used together", ExitCode.USAGE),
        ("--endpoint http://a:1 --cacert ca.crt", "begins with https://", ExitCode.USAGE),
        ("--endpoint http://a:1 --holder north/clients/a", "(see bft etcd import --help)", ExitCode.USAGE),
        ("--endpoint https://a:1 --cacert missing.crt", "missing.crt", ExitCode.ENVIRONMENT),
        ("--endpoint https://a:1 --cert /dev/null --key /dev/null", "and its key to --key", ExitCode.CONFIGURATION),
    ],
)
def test_invalid_import_options_are_rejected(tmp_path: Path, capsys, options: str, advice: str, code: int) -> None:
    assert main.run(["etcd", "import", str(tmp_path), *options.split()]) == code
    assert advice in capsys.readouterr().err


@pytest.fixture
def run_import(tmp_path: Path, monkeypatch):
    """Runs the command without a cluster, on an endpoint where nothing listens."""
    monkeypatch.setattr("bft.client.connect", lambda *_, **__: nullcontext(SimpleNamespace(call=None)))
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{closed.getsockname()[1]}"
        yield lambda: main.run(["etcd", "import", str(tmp_path), "--endpoint", url])


def test_an_unreachable_etcd_produces_a_one_line_error(run_import, capsys) -> None:
    assert run_import() == ExitCode.ENVIRONMENT
    (line,) = capsys.readouterr().err.splitlines()
    assert "check --endpoint" in line


def test_an_interrupted_import_says_to_run_the_import_again(run_import, capsys, monkeypatch) -> None:
    async def interrupted(*_, **__) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr("bft.gateways.etcd.importer.import_store", interrupted)
    assert run_import() == 130
    (line,) = capsys.readouterr().err.splitlines()
    assert "run the import again" in line


@pytest.mark.parametrize("later", [0, 2])
def test_an_import_warns_only_if_etcd_has_changed(run_import, capsys, monkeypatch, later: int) -> None:
    async def imported(*_, **__) -> Imported:
        return Imported(revision=5, keys=3, leases=1, later_revisions=later)

    monkeypatch.setattr("bft.gateways.etcd.importer.import_store", imported)
    assert run_import() == ExitCode.OK
    assert ("warning: etcd advanced to revision" in capsys.readouterr().err) is bool(later)
