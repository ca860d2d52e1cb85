"""Input with a valid signature of the CA or of an administrator is accepted, or refused with the documented error.

HYPOTHESIS_PROFILE=explore searches longer.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import msgpack
import pytest
from cryptography import x509
from hypothesis import given, settings
from hypothesis import strategies as st

from bft.config import ClusterConfig
from bft.errors import InvalidMessage
from bft.governance.pending_commands import PendingCommand
from bft.node.identity import CertificateAdmission
from bft.proofs.epochs import ReplicaChange
from bft.protocol.messages import RequestKind
from bft.sim.symbolic import symbolic_appointment
from bft_crypto import asn1
from bft_crypto.ca import CertificateAuthority
from bft_crypto.certificates import InvalidCertificate, der_of_pem, read_authority, verify_issued
from bft_crypto.keys import PrivateKey
from bft_crypto.revocation import verify_revocations
from tests.integration.harness import make_cluster
from tests.unit.governance.test_pending_commands import DAY_NS, DECIDING, Cluster, key_of

KEY = PrivateKey(b"\x0b" * 32).public
FUZZ = settings(max_examples=2 * settings().max_examples)


class Signer(NamedTuple):
    """A CA, and one of each thing that the CA signs."""

    authority: CertificateAuthority
    config: ClusterConfig
    samples: dict[str, bytes]

    def sign(self, body: bytes) -> bytes:
        return asn1.signed(body, self.authority._key.sign(body))

    def body(self, kind: str) -> bytes:
        return asn1.body_and_signature(self.samples[kind])[0]

    def read(self, kind: str, der: bytes) -> Any:
        if kind == "ca":
            return read_authority(der)
        return (verify_revocations if kind == "list" else verify_issued)(der, self.authority.der)


KINDS = ("ca", "client", "admin", "replica", "list")


@pytest.fixture(scope="module")
def signer(tmp_path_factory: pytest.TempPathFactory) -> Signer:
    directory: Path = tmp_path_factory.mktemp("cluster")
    config = make_cluster(directory)
    authority = CertificateAuthority.load(directory / "ca")
    samples = {
        "ca": authority.der,
        "client": der_of_pem(authority.issue_client("alice", KEY)),
        "admin": der_of_pem(authority.issue_admin("root", KEY)),
        "replica": der_of_pem(authority.issue_replica(1, KEY, ["r1.example", "10.0.0.1", "::1"])),
        "list": authority.revoke([1, 200, 2**158]).der,
    }
    return Signer(authority, config, samples)


# --- certificates and lists


def edits(element: bytes) -> Iterator[tuple[bytes, Callable[[bytes], bytes]]]:
    """Each nested element, with a function that returns `element` with other bytes in that place."""
    yield element, lambda other: other
    content = asn1.content_of(element)
    is_extension_value = element[0] == 0x04 and len(content) > 1 and content[1] == len(content) - 2 != 18
    parts = asn1.split(element) if element[0] & 0x20 or is_extension_value else []
    for at, part in enumerate(parts):
        for inner, put in edits(part):

            def replace(other: bytes, at: int = at, put: Callable[[bytes], bytes] = put) -> bytes:
                return asn1.element(element[0], *parts[:at], put(other), *parts[at + 1 :])

            yield inner, replace


def other_shapes(element: bytes) -> Iterator[bytes]:
    """The element left out, under another tag, with a length that is not the shortest, and followed by a NULL."""
    content = asn1.content_of(element)
    if element[0] not in (0x82, 0x87) and not (element[0] == 0x30 and content[2:].count(b"Z") and len(content) < 40):
        yield b""  # not a host or an entry, of which any number is right
    yield asn1.element(element[0] ^ 0x40, content)
    yield bytes((element[0], 0x83)) + len(content).to_bytes(3) + content
    yield element + b"\x05\x00"


@pytest.mark.parametrize("kind", KINDS)
def test_another_shape_of_any_element_is_refused_though_the_ca_signed_it(signer: Signer, kind: str) -> None:
    assert signer.read(kind, signer.sign(signer.body(kind)))
    for element, put in edits(signer.body(kind)):
        for other in other_shapes(element):
            if kind == "list" and not other and element.count(b"Z") > 2:
                continue  # a list may be empty
            with pytest.raises(InvalidCertificate):
                signer.read(kind, signer.sign(put(other)))


@pytest.mark.parametrize("kind", KINDS)
def test_a_changed_byte_outside_the_signed_part_is_refused(signer: Signer, kind: str) -> None:
    der = signer.samples[kind]
    for at in (0, 1, *range(len(der) - 74, len(der))):
        with pytest.raises(InvalidCertificate):
            signer.read(kind, der[:at] + bytes((der[at] ^ 1,)) + der[at + 1 :])


def test_a_certificate_that_names_another_issuer_is_refused(signer: Signer) -> None:
    name = signer.authority.cluster.encode()
    with pytest.raises(InvalidCertificate, match="not issued by this CA"):
        signer.read("client", signer.sign(signer.body("client").replace(name, name[::-1], 1)))


def test_a_list_with_an_entry_twice_is_refused(signer: Signer) -> None:
    *before, entries, extensions = asn1.split(signer.body("list"))
    twice = asn1.sequence(*asn1.split(entries) * 2)
    with pytest.raises(InvalidCertificate):
        signer.read("list", signer.sign(asn1.sequence(*before, twice, extensions)))


@st.composite
def mutated(draw: st.DrawFn, data: bytes) -> bytes:
    start = draw(st.integers(0, len(data)))
    piece = draw(st.binary(max_size=4) | st.text("0123456789", max_size=4).map(str.encode))
    return data[:start] + piece + data[start + draw(st.just(len(piece)) | st.integers(0, 4)) :]


@pytest.mark.parametrize("kind", KINDS)
@given(data=st.data())
@FUZZ
def test_a_mutated_certificate_or_list_is_refused_or_read_as_the_library_reads_it(
    signer: Signer, kind: str, data: st.DataObject
) -> None:
    places = list(edits(signer.body(kind)))
    element, put = places[data.draw(st.integers(0, len(places) - 1))]
    contents = mutated(asn1.content_of(element)) | st.binary(max_size=30)
    others = st.sampled_from([other for other, _ in places[1:]]) if kind != "ca" else st.nothing()
    other = data.draw(contents.map(lambda content: asn1.element(element[0], content)) | mutated(element) | others)
    der = signer.sign(put(other))
    try:
        found = signer.read(kind, der)
    except InvalidCertificate as error:
        assert "\n" not in str(error)  # noqa: PT017 (acceptance is right too)
        return
    if kind == "list":
        assert found.serials == {entry.serial_number for entry in x509.load_der_x509_crl(der)}
    else:
        parsed = x509.load_der_x509_certificate(der)
        assert found.serial == parsed.serial_number
        assert found.not_before == int(parsed.not_valid_before_utc.timestamp()) * 10**9


# --- admin commands

NAMES = st.sampled_from([*DECIDING, "root", "clerk", "", "é", "x" * 65])
KEYS = st.sampled_from([*map(key_of, DECIDING), KEY.raw, bytes(32), b""])
NUMBERS = st.sampled_from([0, 1, 2, 3, 4, -1, 2**63, 2**64 - 1, -(2**63), True])
BLOBS = st.binary(max_size=3)
ANYTHING = st.recursive(
    st.none() | st.floats() | st.text(max_size=3) | NAMES | KEYS | NUMBERS | BLOBS | st.just(msgpack.Timestamp(1)),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(NAMES, inner, max_size=1),
    max_leaves=5,
)


def words(*parts: Any) -> st.SearchStrategy[bytes]:
    """A command of the right form, or with one word or a few bytes replaced."""

    def replaced(listed: tuple[Any, ...], at: int, word: Any) -> list[Any]:
        return [*listed[:at], word, *listed[at + 1 :]]

    right = st.tuples(*[st.just(part) if isinstance(part, str) else part for part in parts])
    wrong = st.builds(replaced, right, st.integers(0, len(parts)), ANYTHING)
    return (right | wrong).map(msgpack.packb) | right.map(msgpack.packb).flatmap(mutated)


PAIRS = st.lists(st.tuples(NAMES, KEYS), max_size=3) | st.just([(name, key_of(name)) for name in DECIDING])
ADDRESSES = st.sampled_from(["h:1", "[::1]:2", "a..b:3", "h:99999", "h:٣", ""]) | st.text(max_size=6)
APPOINTMENTS = words("administrators", NUMBERS, PAIRS, st.lists(st.tuples(NAMES, KEYS, st.booleans()), max_size=2))
COMMANDS = {
    RequestKind.RIGHTS: st.one_of(
        words(st.sampled_from(["enable", "disable", "show"])),
        words(st.sampled_from(["add-role", "delete-role"]), NAMES),
        words(st.sampled_from(["grant-role", "revoke-role"]), NAMES, NAMES),
        words("grant-permission", NAMES, st.sampled_from(["read", "readwrite"]), BLOBS, BLOBS | st.none()),
        words("revoke-permission", NAMES, BLOBS, BLOBS | st.none()),
        words("set-quota", BLOBS, NUMBERS | st.none(), NUMBERS | st.none()),
        words("set-store-limit", NUMBERS),
    ),
    RequestKind.ADMISSION: st.one_of(
        words("admit", NAMES, KEYS, st.booleans()),
        words("expel", NAMES),
        words("administrators", NUMBERS, PAIRS),
        APPOINTMENTS,
    ),
    RequestKind.PROPOSAL: st.one_of(
        words("propose", st.integers(0, 10) | NUMBERS, BLOBS, NUMBERS),
        words(st.sampled_from(["approve", "withdraw"]), KEYS),
        words("show"),
    ),
    RequestKind.UPGRADE: mutated(b"1.1"),
    RequestKind.AUDIT: st.binary(max_size=10),
}
SCRIPTS = st.lists(st.one_of([st.tuples(st.just(kind), each) for kind, each in COMMANDS.items()]), max_size=8)


@pytest.mark.parametrize("threshold", [0, 2])
@given(script=SCRIPTS)
@FUZZ
def test_every_command_of_administrators_gets_a_result(threshold: int, script: list[tuple[RequestKind, bytes]]) -> None:
    cluster = Cluster(threshold=threshold)
    assert all(map(cluster.register, DECIDING))
    for kind, command in [(RequestKind.RIGHTS, msgpack.packb(["add-role", "clerk"])), *script]:
        # A correct primary proposes no upgrade that the primary's code does not know.
        if kind is RequestKind.UPGRADE and not cluster.state.knows(command):
            continue
        if not threshold and kind is RequestKind.ADMISSION:
            cluster.call("north", kind, symbolic_appointment(command))
        cluster.call("north", kind, command)
        proposal = cluster.decide("north", "propose", kind, command, DAY_NS)
        if isinstance(proposal, PendingCommand):
            cluster.decide("south", "approve", proposal.digest)


@given(change=words(NUMBERS, KEYS, ADDRESSES, ADDRESSES, ADDRESSES, NUMBERS))
@FUZZ
def test_every_reconfiguration_that_the_ca_signed_gets_a_verdict(signer: Signer, change: bytes) -> None:
    digest = bytes(32)
    with suppress(InvalidMessage):
        digest = ReplicaChange.decode(change).digest
    command = signer.authority.change_replica(0, digest, until_ns=1) + change
    admission = CertificateAdmission(signer.config.domain, signer.authority.der, signer.config)
    assert admission.changes_replica(command, time_ns=0) in (True, False)


@given(administrators=APPOINTMENTS)
def test_an_appointment_that_the_ca_signed_is_passed_on_unchanged(signer: Signer, administrators: bytes) -> None:
    admission = CertificateAdmission(signer.config.domain, signer.authority.der)
    assert admission.appointed(signer.authority.appoint(0, administrators, until_ns=1), time_ns=0) == administrators
