"""The callers that --admit lets in."""

from bft.gateways.credentials import GatewayCredentials
from bft_crypto.ca import CertificateAuthority
from bft_crypto.certificates import der_of_pem
from bft_crypto.gateway_certificates import GatewayCertificate
from tests.unit.gateways.etcd.issuing import issue


def test_an_admitted_caller_must_match_in_member_name_and_key(tmp_path):
    old, new = (CertificateAuthority.create(tmp_path / name, "north") for name in ("old", "new"))
    south = CertificateAuthority.create(tmp_path / "south", "south")
    alice, _ = issue(tmp_path, old, "alice")
    credentials = GatewayCredentials(*issue(tmp_path, old, "gateway"), [alice], [old.public], http2=True)
    key = GatewayCertificate.load(alice).key

    def holder(pem: bytes) -> bytes | None:
        return credentials.admitted(der_of_pem(pem))

    assert holder(new.certify_gateway("alice", [], key, days=1)) == holder(alice.read_bytes()) is not None
    assert holder(new.certify_gateway("bob", [], key, days=1)) is None
    assert holder(south.certify_gateway("alice", [], key, days=1)) is None
    assert holder(old.issue_gateway("alice", [], days=1)[1]) is None
