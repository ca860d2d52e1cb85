"""Saves the receipt of a result; a key-value client that remembers the last result for that purpose."""

import asyncio
from pathlib import Path
from typing import Final

from bft.client import Client, Consistency, KeyValueClient, NoReceipt, ProofCheck, Read, Result, Stored
from bft.proofs.receipt import Receipt

LATE_REPLIES_S: Final = 2.0  # time for more replies, if some had bad signatures
_PAUSE_S: Final = 0.05


class RecordingClient(KeyValueClient):
    """Forwards operations to another client, and remembers the last result."""

    __slots__ = ("_client", "_needs_receipt", "last")

    def __init__(self, client: Client, *, needs_receipt: bool) -> None:
        """With `needs_receipt` every read is ordered, because a fast read has no receipt."""
        self._client = client
        self._needs_receipt = needs_receipt
        self.last: Result | None = None

    async def call(self, operation: bytes, *, timeout: float | None = None) -> Result:
        self.last = await self._client.call(operation, timeout=timeout)
        return self.last

    async def query(
        self, operation: bytes, *, consistency: Consistency = "linearizable", timeout: float | None = None
    ) -> Read:
        read = await self._client.query(
            operation, consistency="ordered" if self._needs_receipt else consistency, timeout=timeout
        )
        self.last = read.result
        return read

    async def prove_stored(
        self, key: bytes, *, max_age: float | None = None, check: ProofCheck | None = None, timeout: float | None = None
    ) -> Stored:
        return await self._client.prove_stored(key, max_age=max_age, check=check, timeout=timeout)

    async def save_receipt(self, path: Path) -> None:
        """Save the last result's receipt; see `save_receipt`."""
        if self.last is None:
            raise NoReceipt("nothing was asked")
        await save_receipt(self.last, path)


async def save_receipt(result: Result, path: Path) -> None:
    """Save a result's receipt.  Raises NoReceipt or OSError."""
    (await receipt_of(result)).save(path)


async def receipt_of(result: Result) -> Receipt:
    """A result's receipt; waits a little for late replies.  Raises NoReceipt."""
    loop = asyncio.get_running_loop()
    deadline = loop.time() + LATE_REPLIES_S
    while True:
        try:
            return result.receipt
        except NoReceipt as error:
            if loop.time() >= deadline:
                raise NoReceipt(f"the operation was executed, but cannot be proven: {error}") from error
        await asyncio.sleep(_PAUSE_S)
