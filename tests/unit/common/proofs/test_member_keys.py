"""Admission depends on certificate and agreed time alone, and so is the same at every replica at any time."""

import time

import pytest

from bft.common.config import ClusterConfig
from bft.common.proofs.member_keys import CertifiedMemberKeys
from bft.governance.ports import CertifiedClient, RevokedCertificates
from bft_crypto.ca import CertificateAuthority
from bft_crypto.certificates import Certificate, Role, der_of_pem, pem_of
from bft_crypto.cutoffs import Validity
from bft_crypto.keys import PrivateKey
from tests.helpers.nodes.cluster import home_of, make_cluster
from tests.unit.crypto.impersonation import CLAIMS, impersonation

DAY_NS = 86_400 * 10**9
KEY = PrivateKey(b"k" * 32)
NAME_OF_KEY = KEY.public.raw


@pytest.fixture(scope="module")
def directory(tmp_path_factory):
    return tmp_path_factory.mktemp("cluster")


@pytest.fixture(scope="module")
def cluster(directory) -> ClusterConfig:
    return make_cluster(directory, members=("owner", "north", "south"))


@pytest.fixture(scope="module")
def authorities(directory, cluster) -> dict[str, CertificateAuthority]:
    return {each.name: CertificateAuthority.load(home_of(directory, each.name) / "ca") for each in cluster.members}


@pytest.fixture
def authority(authorities):
    return authorities["owner"]


@pytest.fixture
def member_keys(cluster) -> CertifiedMemberKeys:
    return CertifiedMemberKeys(cluster)


@pytest.fixture
def judge(member_keys):
    def name(pem: bytes, *, at_ns: int | None = None, client: bytes = NAME_OF_KEY) -> str | None:
        admitted = member_keys.admit(der_of_pem(pem), client=client, time_ns=time.time_ns() if at_ns is None else at_ns)
        return None if admitted is None else admitted.name

    return name


@pytest.mark.parametrize("role", [Role.CLIENT, Role.ADMIN])
@pytest.mark.parametrize(("member", "name"), [("owner", "ada"), ("north", "north/ada")])
def test_a_client_is_admitted_with_its_certified_name_issuer_and_role(member_keys, authorities, member, name, role):
    certificate = Certificate.from_pem(authorities[member].issue_client("ada", KEY.public, role))
    validity = Validity(certificate.not_before // 10**9, certificate.not_after // 10**9)
    expected = CertifiedClient(
        name, authorities[member].public.public_raw, certificate.serial, role is Role.ADMIN, validity
    )
    assert member_keys.admit(certificate.der, client=NAME_OF_KEY, time_ns=time.time_ns()) == expected


@pytest.mark.parametrize(("forger", "victim"), [("north", "south"), ("owner", "north"), ("north", "owner")])
def test_a_member_cannot_register_a_client_under_another_members_name(authorities, judge, forger, victim):
    for claims in CLAIMS:
        assert judge(pem_of(impersonation(authorities[forger], authorities[victim], KEY.public, claims))) is None
    assert judge(pem_of(impersonation(authorities[victim], authorities[victim], KEY.public))) is not None


def test_certificate_validity_depends_only_on_the_agreed_time(authority, judge, monkeypatch):
    now_ns = time.time_ns()
    pem = authority.issue_client("ada", KEY.public, days=10)
    monkeypatch.setattr(time, "time", None)
    monkeypatch.setattr(time, "time_ns", None)
    assert judge(pem, at_ns=now_ns + 9 * DAY_NS) == "ada"
    assert judge(pem, at_ns=now_ns + 11 * DAY_NS) is None
    assert judge(pem, at_ns=now_ns - 2 * DAY_NS) is None


def test_a_certificate_with_the_wrong_key_role_or_issuer_is_rejected(authority, judge, tmp_path):
    assert judge(authority.issue_client("ada", KEY.public), client=bytes(32)) is None
    assert judge(authority.issue_replica(KEY.public)) is None
    for member in ("owner", "west"):
        stranger = CertificateAuthority.create(tmp_path / member, member)
        assert judge(stranger.issue_client("ada", KEY.public)) is None


@pytest.mark.parametrize("garbage", [b"", b"garbage", bytes(1000)])
def test_a_malformed_certificate_is_rejected(member_keys, garbage):
    assert member_keys.admit(garbage, client=NAME_OF_KEY, time_ns=time.time_ns()) is None


def test_a_revocation_list_applies_only_to_the_member_that_signed_it(member_keys, authorities):
    signed = authorities["north"].revoke([5]).der
    assert member_keys.revoked(signed, "north") == RevokedCertificates(
        authorities["north"].public.public_raw, 1, frozenset({5})
    )
    assert member_keys.revoked(signed, "south") is None
    assert member_keys.revoked(signed[:-1], "north") is None
