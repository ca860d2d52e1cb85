"""A card, as bytes or as a file, is accepted only exactly as its administrator signed it."""

from dataclasses import replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bft.common.config import Address, Member
from bft.common.config.cards import Card, CardReplica
from bft.errors import ConfigurationError
from bft.protocol.messagepack import pack, unpack
from bft.protocol.rules.limits import CARD_BYTES_MAX
from bft_crypto.ca import CertificateAuthority
from bft_crypto.keys import PrivateKey
from bft_crypto.signatures import Domain, MemberStatement

ADMINISTRATOR, REPLICA, STRANGER = (PrivateKey(bytes([number]) * 32) for number in (1, 2, 3))
ADDRESSES = Address("north.example", 7100), Address("::1", 7200), Address("127.0.0.1", 7300)
OFFER = CardReplica.new(REPLICA, "north", *ADDRESSES)
values = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**63), 2**64 - 1) | st.binary(max_size=33) | st.text(max_size=8),
    lambda inner: st.lists(inner, max_size=5),
    max_leaves=8,
)


@pytest.fixture(scope="module")
def card(tmp_path_factory) -> Card:
    authority = CertificateAuthority.create(tmp_path_factory.mktemp("ca"), "north")
    return Card.signed(
        Member("north", ADMINISTRATOR.public.raw, (authority.public,)), [OFFER], ADMINISTRATOR, made_ns=7
    )


def signed(body: bytes) -> bytes:
    """Append the administrator's signature to arbitrary bytes."""
    return body + ADMINISTRATOR.sign(Domain("", 0).signing_input(MemberStatement.CARD, body))


def with_field(card: Card, place: int, value: object) -> bytes:
    fields = list(unpack(card.encode()[:-64]))
    fields[place] = value
    return signed(pack(tuple(fields)))


@pytest.mark.parametrize("replicas", [[], [OFFER], [OFFER, OFFER._replace(public_key=STRANGER.public.raw, proof=b"")]])
def test_a_card_round_trips_through_bytes_and_through_a_file(card, tmp_path, replicas):
    card = Card.signed(card.member, replicas, ADMINISTRATOR, made_ns=1 << 62)
    (tmp_path / "north.card").write_text(card.dump())
    assert Card.load(tmp_path / "north.card") == Card.decode(card.encode()) == card
    assert card.fingerprint in card.dump().splitlines()[0]


def test_an_altered_truncated_or_extended_card_is_rejected(card):
    encoded = card.encode()
    altered = [encoded[:at] + bytes([byte ^ 1]) + encoded[at + 1 :] for at, byte in enumerate(encoded)]
    for hostile in (*altered, *[encoded[:at] for at in range(len(encoded))], encoded + b"\0"):
        with pytest.raises(ValueError, match="card"):
            Card.decode(hostile)


@given(st.binary(max_size=200))
def test_random_bytes_are_always_rejected_with_the_same_error_message(noise):
    """The error message becomes a result in the replicated state."""
    for hostile in (noise, signed(noise)):
        with pytest.raises(ValueError, match=r"^this is no card$"):
            Card.decode(hostile)


@given(place=st.integers(0, 4), value=values)
def test_a_card_with_a_fuzzed_field_is_rejected_or_encodes_canonically(card, place, value):
    hostile = with_field(card, place, value)
    try:
        found = Card.decode(hostile)
    except ValueError:
        return
    assert found.encode() == hostile


def test_a_non_canonical_card_encoding_is_rejected(card):
    body = card.encode()[:-64]
    with pytest.raises(ValueError, match="card"):
        Card.decode(signed(body.replace(b"\xa5north", b"\xd9\x05north", 1)))


def test_a_card_must_be_signed_by_its_own_administrator_key(card):
    with pytest.raises(ValueError, match="did not sign"):
        Card.signed(card.member, card.replicas, STRANGER, made_ns=7)


def test_a_card_with_the_ca_of_another_member_is_refused(card):
    with pytest.raises(ValueError, match="no card"):
        Card.decode(with_field(card, 0, "south"))


@pytest.mark.parametrize("host", ["n\u043erth.example", "north\x1b.example", "north\u2028.example", "n" * 254])
def test_an_address_that_could_deceive_an_approver_is_refused(card, host):
    with pytest.raises(ValueError, match="an address on the card"):
        Card.signed(card.member, [OFFER._replace(peer=Address(host, 1))], ADMINISTRATOR, made_ns=7)


def test_a_card_too_large_for_an_epoch_change_proof_is_rejected(card):
    with pytest.raises(ValueError, match="at most"):
        Card.signed(card.member, [OFFER._replace(proof=bytes(CARD_BYTES_MAX))], ADMINISTRATOR, made_ns=7)


def test_a_proof_of_possession_is_bound_to_one_key_and_member():
    assert OFFER.is_held_by("north")
    assert not OFFER.is_held_by("south")
    assert not OFFER._replace(public_key=STRANGER.public.raw).is_held_by("north")
    assert not OFFER._replace(proof=b"").is_held_by("north")


def test_different_cards_from_one_member_have_different_fingerprints(card):
    assert replace(card, replicas=()).fingerprint != card.fingerprint


@pytest.mark.parametrize(
    ("old", "new", "says"),
    [
        ("north.example", "south.example", "did not sign the card; ask north to send"),
        ("made = 7", "made = 8", "did not sign"),
        ("made = 7", f"made = {1 << 64}", "made"),
        ("made = 7", "", '"made" is missing'),
        ("made = 7", 'made = 7\nnote = "trust me"', 'unknown key "note"'),
        ('signature = "', 'signature = "z', '"signature"'),
        ('name = "north"', 'name = "south"', "south must have one or two CAs"),
    ],
)
def test_an_edited_card_file_is_rejected_with_a_one_line_error(card, tmp_path, old, new, says):
    path = tmp_path / "north.card"
    path.write_text(card.dump().replace(old, new))
    with pytest.raises(ConfigurationError) as caught:
        Card.load(path)
    assert says in str(caught.value).removeprefix(str(path))
    assert str(caught.value).startswith(str(path))
    assert "\n" not in str(caught.value)
