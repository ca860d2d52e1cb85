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


def test_each_reader_opens_the_value_also_after_it_has_replaced_its_key(tmp_path):
    sealed, opening = seal(PRICE, 70, PLACE, READERS)
    WEST.save(tmp_path / "key")
    assert unseal(PRICE, sealed, PLACE, SOUTH) == (70, opening)
    assert unseal(PRICE, sealed, PLACE, SealingKey.generate(), SealingKey.load(tmp_path / "key")) == (70, opening)


@pytest.mark.parametrize(
    ("kind", "place", "key"),
    [(PRICE, PLACE, SealingKey.generate()), (PRICE, ("vase", "east"), SOUTH), (Seal("fee", int), PLACE, SOUTH)],
)
def test_nothing_is_opened_with_another_key_at_another_place_or_as_another_kind(kind, place, key):
    with pytest.raises(VerificationFailed, match="not sealed for these keys"):
        unseal(kind, seal(PRICE, 70, PLACE, READERS)[0], place, key)


def test_a_box_with_another_value_than_the_commitment_is_noticed():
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


def test_equal_values_have_different_commitments_and_different_values_have_boxes_of_equal_length():
    one, _ = seal(PRICE, 1, PLACE, READERS)
    same, _ = seal(PRICE, 1, PLACE, READERS)
    large, _ = seal(PRICE, 10**100, PLACE, READERS)
    assert one.commitment != same.commitment
    assert len(one.boxes["south"]) == len(large.boxes["south"])


def test_a_member_that_has_published_an_unusable_key_is_named():
    with pytest.raises(InvalidArgument, match="key of east"):
        seal(PRICE, 70, PLACE, {"east": bytes(32)})


def test_the_type_of_a_seal_cannot_change_with_a_version():
    class Bid(Record):
        note: Annotated[str, since(2)] = ""

    with pytest.raises(TypeError, match="declare a new Seal"):
        Seal("bid", Bid)
