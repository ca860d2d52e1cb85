"""Admission depends on certificate and agreed time alone, and so is the same at every replica at any time."""

import time

import pytest

from bft.node.identity import CertificateAdmission
from bft_crypto.ca import CertificateAuthority
from bft_crypto.certificates import der_of_pem
from bft_crypto.digests import sha256
from bft_crypto.keys import PrivateKey
from bft_crypto.signatures import Domain

CLUSTER = "test-0badcafe"
DAY_NS = 86_400 * 10**9
KEY = PrivateKey(b"k" * 32)
NAME_OF_KEY = KEY.public.raw


@pytest.fixture(scope="module")
def authority(tmp_path_factory) -> CertificateAuthority:
    return CertificateAuthority.create(tmp_path_factory.mktemp("ca"), CLUSTER)


@pytest.fixture
def judge(authority):
    admission = CertificateAdmission(Domain(CLUSTER, 3), der_of_pem(authority.pem))

    def name(pem: bytes, *, at_ns: int | None = None, client: bytes = NAME_OF_KEY) -> str | None:
        admitted = admission.admit(der_of_pem(pem), client=client, time_ns=time.time_ns() if at_ns is None else at_ns)
        return None if admitted is None else admitted.name

    return name


def test_clients_and_administrators_are_admitted_under_their_certified_names(authority, judge):
    assert judge(authority.issue_client("ada", KEY.public)) == "ada"
    assert judge(authority.issue_admin("root", KEY.public)) == "root"


def test_validity_is_judged_at_the_agreed_time_and_by_no_clock(authority, judge, monkeypatch):
    now_ns = time.time_ns()
    pem = authority.issue_client("ada", KEY.public, days=10)
    monkeypatch.setattr(time, "time", None)
    monkeypatch.setattr(time, "time_ns", None)
    assert judge(pem, at_ns=now_ns + 9 * DAY_NS) == "ada"
    assert judge(pem, at_ns=now_ns + 11 * DAY_NS) is None
    assert judge(pem, at_ns=now_ns - 2 * DAY_NS) is None


def test_another_key_role_cluster_or_authority_is_not_admitted(authority, judge, tmp_path):
    assert judge(authority.issue_client("ada", KEY.public), client=bytes(32)) is None
    assert judge(authority.issue_replica(0, KEY.public, ["127.0.0.1"])) is None
    for number, cluster in enumerate((CLUSTER, "other-0badcafe")):
        stranger = CertificateAuthority.create(tmp_path / str(number), cluster)
        assert judge(stranger.issue_client("ada", KEY.public)) is None


@pytest.mark.parametrize("garbage", [b"", b"garbage", bytes(1000)])
def test_what_is_no_certificate_is_not_admitted(authority, garbage):
    admission = CertificateAdmission(Domain(CLUSTER, 3), der_of_pem(authority.pem))
    assert admission.admit(garbage, client=NAME_OF_KEY, time_ns=time.time_ns()) is None


def test_only_the_ca_appoints_administrators_and_only_those_that_it_signed(authority, tmp_path):
    admission = CertificateAdmission(Domain(CLUSTER, 3), der_of_pem(authority.pem))
    good = authority.appoint(3, b"north and south", until_ns=100)
    stranger = CertificateAuthority.create(tmp_path, CLUSTER)
    assert admission.appointed(good, time_ns=100) == b"north and south"
    others = (
        authority.appoint(2, b"north and south", until_ns=100),
        stranger.appoint(3, b"north and south", until_ns=100),
        authority.change_replica(3, sha256(b"north and south"), until_ns=100) + b"north and south",
        good.replace(b"south", b"north"),
        good[:-1],
        good + b"\0",
        bytes(len(good)),
        good[:32] + b"\xff" * 8 + good[40:],  # valid for ever
        b"",
    )
    assert [admission.appointed(order, time_ns=100) for order in others] == [None] * len(others)
    assert admission.appointed(good, time_ns=101) is None
