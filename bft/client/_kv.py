"""The built-in key-value service, typed."""

from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Callable, Sequence
from datetime import timedelta
from functools import partial
from typing import NamedTuple, SupportsIndex, TypeVar

from msgspec.structs import replace

from bft import kv
from bft.client._result import Consistency, Read, Result
from bft.client._stale_reads import ProofCheck, Stored
from bft.errors import ApplicationError, Compacted, VerificationFailed
from bft.kv import (
    CasResult,
    Compare,
    DeleteRangeResult,
    DeleteResult,
    Entry,
    RangeResult,
    StoreStatus,
    TxnOperation,
    TxnResult,
)
from bft.proofs.state_proof import ProvenState, StateProof

T = TypeVar("T")


class ProvenEntry(NamedTuple):
    """An entry as of checkpoint `seq`, `age_s` seconds ago."""

    entry: Entry | None
    seq: int
    age_s: float
    proof: StateProof  #: `proof.save(path)` for `bft receipt verify`


def entry_of(stored: ProvenState) -> Entry | None:
    """The entry that a proof shows. Raises VerificationFailed if the proven value is no entry."""
    try:
        return None if stored.value is None else kv.decode_entry(stored.value, stored.referred)
    except ValueError as error:
        raise VerificationFailed("the stored value is no entry of the key-value service") from error


class KeyValueClient(ABC):
    """The operations of a cluster with ``service = "bft.kv:KeyValue"``.

    All operations are linearizable: a read shows every call that has returned, unless you ask `get` for a stale read.
    A read is a fast read, unless you have it ``ordered``; see `query`.  Every operation raises the errors of
    `call`.  Keys have 1 to 4000 bytes, values up to 1.5 MiB.  A ``str`` stands for its UTF-8, and results have bytes.
    A duration is a number of seconds or a ``timedelta``.
    """

    __slots__ = ()

    @abstractmethod
    async def call(self, operation: bytes, *, timeout: float | timedelta | None = None) -> Result:
        """Submit one operation of the service."""

    @abstractmethod
    async def query(self, operation: bytes, *, ordered: bool = False, timeout: float | timedelta | None = None) -> Read:
        """Execute a read of the service, ordered or not."""

    @abstractmethod
    async def prove_stored(
        self,
        key: bytes | str,
        *,
        max_age: float | timedelta | None = None,
        check: ProofCheck | None = None,
        timeout: float | timedelta | None = None,
    ) -> Stored:
        """The value that the service stores under the store key ``key``, with a proof."""

    async def prove(
        self, key: bytes | str, *, max_age: float | timedelta | None = None, timeout: float | timedelta | None = None
    ) -> ProvenEntry:
        """The entry of ``key`` at a stable checkpoint, with a proof that third parties can verify too.

        One replica answers, and another one if the proof does not hold.  A faulty replica may choose an old
        checkpoint: ``max_age`` limits the age in seconds, by the local clock.  Raises NoProof when no replica has such
        a proof, as before the first checkpoint.

        >>> for _ in range(20):  # a checkpoint is taken every 4 batches here
        ...     revision = await client.put(b"greeting", b"hello")
        >>> found = await client.prove(b"greeting", max_age=3600)
        >>> found.entry.value, found.seq > 0
        (b'hello', True)
        """
        # A faulty replica may leave out the record with a long value.
        stored, proof, age_s = await self.prove_stored(
            kv.stored_key(kv.as_bytes(key)), max_age=max_age, check=entry_of, timeout=timeout
        )
        return ProvenEntry(entry_of(stored), stored.seq, age_s, proof)

    async def put(
        self,
        key: bytes | str,
        value: bytes | str,
        *,
        ttl: float | timedelta | None = None,
        lease: SupportsIndex = 0,
        timeout: float | timedelta | None = None,
    ) -> int:
        """Write ``value`` and return the revision, which is one more than the store's revision before.

        With ``ttl`` the key is removed after that many seconds, unless it is written again.  It never expires early,
        but may stay longer, after an outage for example.  With ``lease``, a `Lease` or its number, the key is removed
        when that lease ends.

        >>> revision = await client.put(b"greeting", b"hello")
        >>> await client.put(b"lease", b"worker 7", ttl=30) > revision
        True
        """
        return read(kv.decode_put, await self.call(kv.encode_put(key, value, ttl, lease), timeout=timeout))

    async def get(
        self,
        key: bytes | str,
        *,
        consistency: Consistency = "linearizable",
        ordered: bool = False,
        timeout: float | timedelta | None = None,
    ) -> Entry | None:
        """The entry of ``key``, or None.

        With ``consistency="stale"`` one replica answers, with a proof from a checkpoint that may be old.  `prove` tells
        how old.

        >>> revision = await client.put(b"greeting", b"hello")
        >>> entry = await client.get(b"greeting")
        >>> entry.value, entry.mod_revision == revision
        (b'hello', True)
        """
        if consistency == "stale" and not ordered:
            return (await self.prove(key, timeout=timeout)).entry
        if consistency != "linearizable":
            raise ValueError(
                f"consistency is 'linearizable' or, unless the read is ordered, 'stale': not {consistency!r}"
            )
        operation = kv.encode_get(key)
        return read(kv.decode_get, await self.query(operation, ordered=ordered, timeout=timeout))

    async def delete(self, key: bytes | str, *, timeout: float | timedelta | None = None) -> DeleteResult:
        """Remove ``key``; return whether it existed, and the store's revision.

        >>> revision = await client.put(b"greeting", b"hello")
        >>> (await client.delete(b"greeting")).deleted, (await client.delete(b"greeting")).deleted
        (True, False)
        """
        return read(kv.decode_delete, await self.call(kv.encode_delete(key), timeout=timeout))

    async def delete_range(
        self,
        start: bytes | str = b"",
        end: bytes | str | None = None,
        *,
        prefix: bytes | str | None = None,
        timeout: float | timedelta | None = None,
    ) -> DeleteRangeResult:
        """Remove the keys with start <= key < end (None: to the last key); with ``prefix``, only keys with that prefix.

        One operation removes a few thousand keys.  If there are more, go on from the result's ``next``.

        >>> for name in (b"ada", b"bob", b"cyd"):
        ...     revision = await client.put(b"user/" + name, b"")
        >>> removed = await client.delete_range(prefix=b"user/")
        >>> removed.deleted, removed.next
        (3, None)
        """
        if prefix is not None:
            start, end = within_prefix(prefix, start, end)
        return read(kv.decode_delete_range, await self.call(kv.encode_delete_range(start, end), timeout=timeout))

    async def range(
        self,
        start: bytes | str = b"",
        end: bytes | str | None = None,
        *,
        prefix: bytes | str | None = None,
        limit: int = kv.RANGE_LIMIT_MAX,
        revision: int = 0,
        count: bool = False,
        keys_only: bool = False,
        ordered: bool = False,
        timeout: float | timedelta | None = None,
    ) -> RangeResult:
        """Entries with start <= key < end (None: to the last key) in key order, at most ``limit`` (0..1000).

        With ``prefix``, only keys with that prefix.  If there are more entries, the result's ``next`` is the next
        page's ``start``; `scan` reads all pages.  With ``revision``, the entries as they were at that revision: raises
        Compacted if the history does not reach back that far.  With ``count``, the result's ``count`` is the number of
        keys in the whole range.  With ``keys_only``, the entries have empty values.

        >>> for name in (b"ada", b"bob", b"cyd"):
        ...     revision = await client.put(b"user/" + name, b"")
        >>> page = await client.range(prefix=b"user/", limit=2)
        >>> [key for key, entry in page.items], page.next
        ([b'user/ada', b'user/bob'], b'user/cyd')
        >>> removed = await client.delete(b"user/ada")
        >>> (await client.range(prefix=b"user/", limit=0, revision=revision, count=True)).count
        3
        """
        keys = start, end = within_prefix(prefix or b"", start, end)

        async def ask(operation: bytes) -> RangeResult:
            try:
                return read(kv.decode_range, await self.query(operation, ordered=ordered, timeout=timeout))
            except ApplicationError as error:
                if error.code != "compacted":
                    raise
            status = read(kv.decode_status, await self.query(kv.encode_status(keys), timeout=timeout))
            raise Compacted(min(status.oldest, status.revision))  # the present can always be read

        page = await ask(kv.encode_range(start, end, limit, revision=revision, count=count, keys_only=keys_only))
        while page.uncounted:
            rest = await ask(kv.encode_range(start, end, 0, position=page.uncounted, count=True))
            page = replace(page, count=(page.count or 0) + (rest.count or 0), uncounted=rest.uncounted)
        return page

    async def scan(
        self,
        start: bytes | str = b"",
        end: bytes | str | None = None,
        *,
        prefix: bytes | str | None = None,
        limit: int = kv.RANGE_LIMIT_MAX,
        revision: int = 0,
        ordered: bool = False,
        timeout: float | timedelta | None = None,
    ) -> AsyncGenerator[tuple[bytes, Entry], None]:
        """All entries of a range, read in pages of at most ``limit`` entries.

        Each page shows a later moment than the one before, or all show ``revision``.  ``timeout`` is for one page.

        >>> for name in (b"ada", b"bob", b"cyd"):
        ...     revision = await client.put(b"user/" + name, b"")
        >>> [key async for key, entry in client.scan(prefix=b"user/", limit=2)]
        [b'user/ada', b'user/bob', b'user/cyd']
        """
        if limit < 1:
            raise ValueError("a page of a scan has at least one entry")
        following: bytes | str | None = start
        while following is not None:
            page = await self.range(
                following, end, prefix=prefix, limit=limit, revision=revision, ordered=ordered, timeout=timeout
            )
            for item in page.items:
                yield item
            following = page.next

    async def cas(
        self,
        key: bytes | str,
        expected: bytes | str | None,
        new: bytes | str | None,
        *,
        ttl: float | timedelta | None = None,
        timeout: float | timedelta | None = None,
    ) -> CasResult:
        """Replace the value ``expected`` by ``new`` in one step.  None means no entry: this also creates and deletes.

        The result is false if the key had another value.

        >>> if await client.cas("lock", None, "ada", ttl=30):
        ...     print("Ada has the lock")
        Ada has the lock
        >>> taken = await client.cas(b"lock", None, b"bob", ttl=30)
        >>> taken.swapped, taken.previous.value
        (False, b'ada')
        """
        return read(kv.decode_cas, await self.call(kv.encode_cas(key, expected, new, ttl), timeout=timeout))

    async def txn(
        self,
        compare: Sequence[Compare] = (),
        then: Sequence[TxnOperation] = (),
        otherwise: Sequence[TxnOperation] = (),
        *,
        ordered: bool = False,
        timeout: float | timedelta | None = None,
    ) -> TxnResult:
        """Execute ``then`` if all conditions in ``compare`` hold, and ``otherwise`` if not, in one step.

        ``results`` has one result for each operation of the branch that was taken.  At most 128 conditions, and 256
        operations in each branch.  An operation may be a nested `Txn`, and a condition may be about a range of keys.
        A transaction that writes in no branch is a read.  The result is false if a condition did not hold.

        >>> from bft.client import Compare, Delete, Get, Put
        >>> revision = await client.put(b"from", b"10")
        >>> moved = await client.txn(
        ...     compare=[Compare.value(b"from", "==", b"10"), Compare.absent(b"to")],
        ...     then=[Put(b"to", b"10"), Delete(b"from")],
        ...     otherwise=[Get(b"from")],
        ... )
        >>> moved.succeeded, moved.results[0] == moved.revision
        (True, True)
        """
        operation = kv.encode_txn(compare, then, otherwise)
        ask = self.call if _writes((*then, *otherwise)) else partial(self.query, ordered=ordered)
        return read(lambda value: kv.decode_txn(value, then, otherwise), await ask(operation, timeout=timeout))

    async def compact(self, revision: int, *, timeout: float | timedelta | None = None) -> None:
        """Give up the history before ``revision`` ahead of time.

        Unless this client may write all keys, only clients of the same name lose the history.

        >>> revision = await client.put(b"greeting", b"hello")
        >>> await client.compact(revision)
        >>> (await client.store_status()).oldest == revision
        True
        """
        read(kv.decode_compact, await self.call(kv.encode_compact(revision), timeout=timeout))

    async def store_status(self, *, ordered: bool = False, timeout: float | timedelta | None = None) -> StoreStatus:
        """The store's revision, size and alarms, and the oldest revision that `watch` can still begin with.

        >>> revision = await client.put(b"greeting", b"hello")
        >>> (await client.store_status()).revision == revision
        True
        """
        return read(kv.decode_status, await self.query(kv.encode_status(), ordered=ordered, timeout=timeout))


def _writes(operations: Sequence[TxnOperation]) -> bool:
    """Whether any of the operations of a transaction may write."""
    return any(
        _writes((*each.then, *each.otherwise)) if isinstance(each, kv.Txn) else not isinstance(each, kv.Get | kv.Range)
        for each in operations
    )


def within_prefix(prefix: bytes | str, start: bytes | str, end: bytes | str | None) -> tuple[bytes, bytes | None]:
    """The part of the range where keys begin with ``prefix``."""
    prefix = kv.as_bytes(prefix)
    ends = [kv.as_bytes(bound) for bound in (end, kv.prefix_end(prefix)) if bound is not None]
    return max(kv.as_bytes(start), prefix), min(ends, default=None)


def read(decode: Callable[[bytes], T], result: Result | Read) -> T:
    """Decode the service's answer. Raises ApplicationError if the cluster runs another service."""
    try:
        return decode(result.value)
    except ValueError as error:
        raise ApplicationError(
            "bad_result", f"the cluster runs another service than the key-value store: {error}"
        ) from None
