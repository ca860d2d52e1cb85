"""The auction's rules, without a cluster."""

from datetime import timedelta
from decimal import Decimal
from uuid import UUID

import pytest
from auction import BID, Auction, Bid

from bft.sealing import SealingKey, seal, unseal
from bft.service import ACT_FOR_USERS, ApplicationError, Opening
from bft.testing import ServiceHarness

VASE = UUID(int=1)
HOUR = timedelta(hours=1)
KEY = SealingKey.generate()


def with_a_lot(version: int = 2) -> ServiceHarness:
    harness = ServiceHarness(Auction())
    harness.version = version
    harness.grant("west/notary", "notary")
    harness.grant("north/portal", "trader")
    harness.grant("north/portal", ACT_FOR_USERS)
    harness.service(Auction, client="west/notary").set_key(KEY.public)
    as_user(harness, "sam").offer(VASE, "a vase", "west", Decimal(50), harness.now + HOUR, HOUR)
    return harness


def as_user(harness: ServiceHarness, user: str) -> type[Auction]:
    return harness.service(Auction, client="north/portal", user=user)


def place_bid(harness: ServiceHarness, user: str, price: str) -> Opening:
    auction = as_user(harness, user)
    sealed, opening = seal(BID, Bid(Decimal(price)), (str(VASE), auction.whoami()), {"west": KEY.public})
    auction.bid(VASE, sealed)
    return opening


def test_the_notary_opens_the_bids_and_the_highest_wins() -> None:
    harness = with_a_lot()
    place_bid(harness, "alice", "70.10")
    place_bid(harness, "bob", "69")
    harness.now += HOUR
    notary = harness.service(Auction, client="west/notary")
    for item in notary.sealed_bids(VASE).items:
        _, bidder = item.key
        notary.reveal(VASE, bidder, unseal(BID, item.row, (str(VASE), bidder), KEY)[1])
    harness.now += HOUR
    (won,) = as_user(harness, "alice").won().items
    assert (won.key, won.row.price, won.row.fee) == (VASE, Decimal("70.10"), Decimal("1.05"))


def test_a_bid_after_an_outage_that_passed_the_deadline_is_refused() -> None:
    harness = with_a_lot()
    harness.now += HOUR
    with pytest.raises(ApplicationError, match="the bidding has ended"):
        place_bid(harness, "alice", "70")


def test_a_copy_of_a_rivals_bid_cannot_be_revealed() -> None:
    harness = with_a_lot()
    opening = place_bid(harness, "alice", "70")
    mallory = as_user(harness, "mallory")
    mallory.bid(VASE, mallory.sealed_bids(VASE).items[0].row)
    harness.now += HOUR
    with pytest.raises(ApplicationError, match="not the bid that was sealed for this place"):
        mallory.reveal(VASE, mallory.whoami(), opening)


def test_the_second_version_finds_and_charges_the_lots_of_the_first() -> None:
    harness = with_a_lot(version=1)
    opening = place_bid(harness, "alice", "200")
    harness.now += HOUR
    as_user(harness, "alice").reveal(VASE, "user north/alice", opening)
    harness.now += HOUR
    harness.version = 2
    harness.wait(1)
    assert [item.row.fee for item in as_user(harness, "alice").won().items] == [Decimal(3)]
