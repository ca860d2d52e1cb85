"""The doctor and the metrics warn about every certificate that expires soon, until their advice is followed."""

import re
import shlex
import time
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa, x25519
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from bft.cli.main import run
from bft.common.net.remote import Remote
from bft.errors import ExitCode
from bft.ops.doctor.expiry import expiring
from bft.ops.founding.certificates import CertificateRegistry
from bft.protocol.quorum import Quorums
from bft.replica.monitoring.status import first_to_expire
from bft_crypto.certificates import Role, Subject
from bft_crypto.gateway_certificates import GatewayCertificate
from tests.helpers.status.reports import up

HOME = Path("c")


@pytest.fixture(autouse=True)
def _cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    bft("cluster init c --base-port 1")


def bft(line: str) -> None:
    assert run(shlex.split(line)) == ExitCode.OK


def findings(*reports: list[dict[str, object]]) -> list[str]:
    return [str(each) for each in expiring(HOME, [up(0, certificates=report) for report in reports], Quorums.of(4))]


@pytest.mark.parametrize(
    ("command", "holder"),
    [
        ("ca renew c admin", "admin"),
        ("ca issue c alice --out elsewhere", "alice"),
        ("ca gateway c alice", "caller alice"),
        ("ca gateway c front --host 10.0.0.5 --host b.example", "gateway front@10.0.0.5"),
    ],
)
def test_the_doctor_warns_a_month_ahead_until_its_advice_is_followed(command, holder):
    bft(f"{command} --days 29")
    (finding,) = findings()
    assert finding.startswith(f"the certificate of {holder} expires at ")
    bft(re.findall("`bft (.*)`", finding)[0])
    assert findings() == []


def test_one_command_removes_the_end_of_all_certificates_beside_the_ca():
    bft("ca renew c default admin --days 29")
    (advice,) = {re.findall("`bft (.*)`", finding)[0] for finding in findings()}
    assert advice == "ca renew c admin default"


def test_a_revoked_certificate_causes_no_expiry_warning():
    bft("ca issue c alice --days 1")
    with CertificateRegistry.open(HOME) as registry:
        registry.revoke(registry.find(["alice"], []))
    assert findings() == []


def test_a_warning_about_a_connected_client_requires_a_weak_quorum():
    report: list[dict[str, object]] = [{"name": "south/alice", "not_after": int(time.time()) + 86_400}]
    assert findings(report * 2, []) == []
    assert findings(report, report)[0].startswith("the client south/alice uses a certificate that expires at")


def test_a_member_cannot_crowd_other_members_clients_out_of_the_status():
    names = [*[f"west/{number}" for number in range(100)], "south/alice"]
    told = first_to_expire([Remote(Subject(Role.CLIENT, name), b"", b"", 0, None, at) for at, name in enumerate(names)])
    assert (len(told), told[-1].name) == (17, "south/alice")


def test_ca_metrics_and_listings_include_certificates_that_no_replica_sees(capsys):
    bft("ca gateway c alice --days 2")
    bft("ca show c --metrics")
    shown = capsys.readouterr().out
    ends = dict(re.findall(r'bft_certificate_expiry_timestamp_seconds\{holder="(.*?)".*\} (.*)', shown))
    assert set(ends) == {"admin", "default", "caller alice"}
    assert float(ends["caller alice"]) == GatewayCertificate.load(Path("alice.crt")).not_after // 10**9
    bft("ca show c")
    assert re.search("caller alice .* expires soon", capsys.readouterr().out)


def test_ca_metrics_name_their_directory_so_that_two_clusters_share_no_series(capsys):
    bft("ca show c --metrics")
    assert f'{{holder="admin",reporter="{Path("c").resolve()}"}}' in capsys.readouterr().out


@pytest.mark.parametrize(
    ("make", "is_taken"),
    [
        (lambda: ec.generate_private_key(ec.SECP384R1()), True),
        (ed25519.Ed25519PrivateKey.generate, True),
        (lambda: rsa.generate_private_key(65537, 2048), True),
        (lambda: rsa.generate_private_key(65537, 1024), False),  # noqa: S505 (too weak, and so refused)
        (lambda: ec.generate_private_key(ec.SECP256K1()), False),
        (x25519.X25519PrivateKey.generate, False),
    ],
)
def test_a_callers_own_key_is_certified_only_if_tls_supports_it(make, is_taken):
    public = make().public_key()
    Path("alice.pub").write_bytes(public.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo))
    code = run(["ca", "gateway", "c", "alice", "--public-key", "alice.pub"])
    assert code == (ExitCode.OK if is_taken else ExitCode.CONFIGURATION)
    assert not Path("alice.key").exists()
    assert not is_taken or GatewayCertificate.load(Path("alice.crt")).key == public
