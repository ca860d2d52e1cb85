"""`python worker.py DIR HOST:PORT SECONDS` sends the orders to the carrier, and claims each for SECONDS."""

import sys
import time
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException
from uuid import UUID

from orders import Order, Orders

import bft.sync

TEMPORARY = (OSError, HTTPException, bft.NoQuorum, bft.Overloaded, bft.ResultLost, bft.SessionLost, bft.Timeout)


def ship(carrier: str, id: UUID, order: Order) -> str:
    """Return the parcel's number.  Every attempt for an order has the same key, whichever worker makes it."""
    with closing(HTTPConnection(carrier, timeout=10)) as connection:
        connection.request("POST", "/parcels", order.article.encode(), {"Idempotency-Key": f"ship-{id}"})
        response = connection.getresponse()
        if response.status != HTTPStatus.OK:
            raise HTTPException(f"the carrier answered {response.status} for order {id}")
        return response.read().decode(errors="replace")


def work(orders: type[Orders], carrier: str, seconds: int) -> None:
    """Ship one order, or wait a little.  The query keeps an idle worker from filling the journal."""
    job = orders.claim(seconds) if orders.pending() else None
    if job is None:
        time.sleep(0.5)
        return
    parcel = ship(carrier, job.key, job.row)
    orders.finish(job.key, parcel)
    print(f"shipped {job.row.article} as {parcel}", flush=True)


if __name__ == "__main__":
    with bft.sync.connect(sys.argv[1], identity="worker") as client:
        while True:
            try:
                work(client.service(Orders), sys.argv[2], int(sys.argv[3]))
            except (*TEMPORARY, bft.ApplicationError) as error:  # the order stays in the outbox
                print(f"will retry: {error}", file=sys.stderr)
                time.sleep(1)
