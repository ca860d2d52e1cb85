"""The notary's two tasks: `python notary.py DIR` publishes a new key, and `python notary.py DIR LOT` opens the bids."""

import sys
import time
from pathlib import Path
from uuid import UUID

from auction import BID, Auction

import bft.sync
from bft.sealing import SealingKey, unseal


def publish_key(auction: type[Auction], folder: Path) -> None:
    """The earlier keys stay in the folder, because earlier bids are sealed for them."""
    key = SealingKey.generate()
    key.save(folder / f"sealing-{time.time_ns()}.key")
    auction.set_key(key.public)
    print("published a new key")


def open_bids(auction: type[Auction], folder: Path, lot: UUID) -> None:
    """Reveal every bid that can be opened.  Even a refused call would show a price to the operators."""
    found = auction.lot(lot)
    if found is None or found.status != "closed":
        sys.exit("bids are revealed only once the lot is closed, and until it is settled")
    keys = [SealingKey.load(path) for path in folder.glob("sealing-*.key")]
    cursor = None
    while True:
        page = auction.sealed_bids(lot, cursor)
        for item in page.items:
            _, bidder = item.key
            try:
                bid, opening = unseal(BID, item.row, (str(lot), bidder), *keys)
            except bft.VerificationFailed as error:
                print(f"{bidder}: {error}")
                continue
            auction.reveal(lot, bidder, opening)
            print(f"{bidder} has bid {bid.price}")
        cursor = page.cursor
        if cursor is None:
            return


if __name__ == "__main__":
    directory, *lots = sys.argv[1:]
    with bft.sync.connect(directory) as client:
        if lots:
            open_bids(client.service(Auction), Path(directory), UUID(lots[0]))
        else:
            publish_key(client.service(Auction), Path(directory))
