"""Only the listed members can open a sealed value, and its author cannot present two different values."""

from typing import Annotated

import pytest

from bft.errors import InvalidArgument, VerificationFailed
from bft.sealing import SealingKey, seal, unseal
from bft.service import ApplicationError, Context, Opening, Record, Seal, Sealed, Service, operation, since
from bft.testing import ServiceHarness

PRICE = Seal("price", int)
PLACE = ("vase", "north")
SOUTH, WEST = SealingKey.generate(), SealingKey.generate()
READERS = {"south": SOUTH.public, "west": WEST.public}


def test_every_reader_can_unseal_a_value_even_after_rotating_its_key(tmp_path):
    sealed, opening = seal(PRICE, 70, PLACE, READERS)
    WEST.save(tmp_path / "key")
    assert unseal(PRICE, sealed, PLACE, SOUTH) == (70, opening)
    assert unseal(PRICE, sealed, PLACE, SealingKey.generate(), SealingKey.load(tmp_path / "key")) == (70, opening)


@pytest.mark.parametrize(
    ("kind", "place", "key"),
    [(PRICE, PLACE, SealingKey.generate()), (PRICE, ("vase", "east"), SOUTH), (Seal("fee", int), PLACE, SOUTH)],
)
def test_unsealing_fails_with_the_wrong_key_place_or_kind(kind, place, key):
    with pytest.raises(VerificationFailed, match="not sealed for these keys"):
        unseal(kind, seal(PRICE, 70, PLACE, READERS)[0], place, key)


def test_unsealing_detects_a_value_that_does_not_match_its_commitment():
    low, high = [seal(PRICE, price, PLACE, READERS)[0] for price in (1, 99)]
    with pytest.raises(VerificationFailed, match="forged"):
        unseal(PRICE, Sealed(low.commitment, high.boxes), PLACE, SOUTH)


class Shop(Service):
    @operation
    def reveal(self, ctx: Context, sealed: Sealed, opening: Opening) -> int:
        return PRICE.reveal(ctx, sealed, opening, PLACE)


def test_a_service_reveals_only_the_value_that_was_sealed():
    shop = ServiceHarness(Shop()).service(Shop)
    sealed, opening = seal(PRICE, 70, PLACE, READERS)
    assert shop.reveal(sealed, opening) == 70
    with pytest.raises(ApplicationError) as refused:
        shop.reveal(sealed, Opening(opening.salt, "99"))
    assert refused.value.code == "bad_opening"


def test_a_sealed_value_of_another_type_is_refused():
    with pytest.raises(VerificationFailed, match="price must be an integer"):
        unseal(PRICE, seal(Seal("price", str), "70", PLACE, READERS)[0], PLACE, SOUTH)


def test_sealing_reveals_neither_the_equality_nor_the_length_of_values():
    one, _ = seal(PRICE, 1, PLACE, READERS)
    same, _ = seal(PRICE, 1, PLACE, READERS)
    large, _ = seal(PRICE, 10**100, PLACE, READERS)
    assert one.commitment != same.commitment
    assert len(one.boxes["south"]) == len(large.boxes["south"])


def test_the_error_for_an_unusable_sealing_key_identifies_the_member():
    with pytest.raises(InvalidArgument, match="key of east"):
        seal(PRICE, 70, PLACE, {"east": bytes(32)})


def test_a_sealed_type_cannot_have_versioned_fields():
    class Bid(Record):
        note: Annotated[str, since(2)] = ""

    with pytest.raises(TypeError, match="declare a new Seal"):
        Seal("bid", Bid)
