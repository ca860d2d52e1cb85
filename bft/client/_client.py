"""The public client, over a `ClusterConnection` to the replicas."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import AbstractAsyncContextManager, aclosing
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Final, Literal, Self, TypeVar, overload

from bft.client._bundler import OPERATION_OVERHEAD_BYTES, REQUEST_OVERHEAD_BYTES, PendingCall
from bft.client._cluster_connection import ClusterConnection
from bft.client._errors import NoProof
from bft.client._executed import ExecutedBatch, executed
from bft.client._feeds import Change, Feed, KeyFeed, Progress, TopicFeed
from bft.client._inflight_limit import InflightLimit
from bft.client._journal import JournalReader, journal_batches
from bft.client._journal_receipts import Patience
from bft.client._journal_sources import PresentReplicas
from bft.client._kv import KeyValueClient, within_prefix
from bft.client._lease import Lease, held_lease
from bft.client._lock import Lock, held_lock, holder
from bft.client._receipts import ReceiptClient
from bft.client._result import Read, Result
from bft.client._settings import ClientSettings
from bft.client._stale_reads import ProofCheck, Stored
from bft.client._status import ClientStatus
from bft.client._tracing import has_provider, traced, tracer
from bft.client._typed import RemoteOperation, RemoteTopic
from bft.client._vouchers import Vouchers
from bft.client.identity import ClientIdentity, identity_directory, load_identity
from bft.config import ClusterConfig
from bft.errors import ApplicationError
from bft.kv import Entry, as_bytes, as_seconds
from bft.proofs.epochs import Epochs, load_epochs, store_beside
from bft.proofs.event_receipt import EventReceipt
from bft.proofs.receipt import Receipt
from bft.protocol.messages import RequestKind
from bft.rules.limits import TOPIC_BYTES_MAX
from bft.service.events import Offset, ServiceEvent
from bft.service.results import Ok, decode_result
from bft.service.typed import Service, stand_in

_SPANS: Final = {RequestKind.APPLICATION: "bft.call", RequestKind.QUERY: "bft.query"}
_POSITION_MAX: Final = (1 << 64) - 1

S = TypeVar("S", bound=Service)


def connect(
    path: str | Path,
    *,
    identity: str | Path = "default",
    timeout: float | timedelta | None = None,
    settings: ClientSettings | None = None,
    session: bool = True,
) -> "Client":
    """A client of the cluster at ``path`` (a cluster directory or a cluster.toml), to be opened with ``async with``.

    Example::

        async with bft.connect("demo") as client:
            await client.put(b"greeting", b"hello")

    ``identity`` is a name in the cluster's ``clients`` directory, or a directory with client.crt and client.key.
    ``timeout``, in seconds or a timedelta, is for opening, and is the default for every call.

    Opening waits for a session, which needs a working cluster.  With ``session=False`` opening waits for one replica
    only, and the first operation that is ordered opens the session.  So a client that only reads has nothing ordered,
    and gets stale reads and proofs even while the other replicas are down.  Raises ConfigurationError or
    EnvironmentFailure.
    """
    place = Path(path)
    epochs = load_epochs(place)
    loaded = load_identity(identity_directory(place, identity))
    store = store_beside(place)
    return Client(epochs, loaded, timeout=timeout, settings=settings, session=session, store=store)


class Client(KeyValueClient):
    """A session with a cluster, for one event loop.

    Make many calls at once: calls that wait together go out as one signed request.  Each call executes at most once,
    despite retransmissions.  You may cancel a call at any time; a call that was already sent still executes.
    """

    def __init__(
        self,
        cluster: ClusterConfig | Epochs,
        identity: ClientIdentity,
        *,
        timeout: float | timedelta | None = None,
        settings: ClientSettings | None = None,
        session: bool = True,
        store: Path | None = None,
    ) -> None:
        """`store`: the file in which to remember how the replicas changed; see `bft.proofs.epochs`."""
        epochs = cluster if isinstance(cluster, Epochs) else Epochs((cluster,))
        self._cluster = cluster = epochs.current
        self._identity = identity
        self._settings = settings or ClientSettings()
        self._timeout = _positive(self._settings.timeout_s if timeout is None else timeout)
        self._operation_bytes_max = (
            cluster.parameters.request_bytes_max - REQUEST_OVERHEAD_BYTES - OPERATION_OVERHEAD_BYTES
        )
        self._needs_session = session  # to be open
        self._connection = ClusterConnection(epochs, identity, self._settings, store=store)
        self._tracer = tracer() if self._settings.tracing else None
        self._has_spans = self._tracer is not None and has_provider()  # refreshed by `_flush`
        self._inflight = InflightLimit(self._settings.calls_max)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._flush_due = False

    # --- opening and closing

    async def __aenter__(self) -> Self:
        """Connect and open a session; waits for replicas that are not up yet.

        Raises NoQuorum when too few replicas could be reached in time, Timeout when the replicas did not open a
        session, NotAuthorised when the replicas refuse to.
        """
        if self._loop is not None:
            raise RuntimeError("a client is opened once")
        self._loop = asyncio.get_running_loop()
        await self._connection.open(self._timeout, session=self._needs_session)
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Fail the outstanding calls with ClientClosed; idempotent."""
        await self._connection.close()

    # --- calls

    async def call(self, operation: bytes, *, timeout: float | timedelta | None = None) -> Result:
        """Submit one operation of the cluster's service; return the result that at least f+1 replicas agree on.

        >>> from bft import kv
        >>> result = await client.call(kv.encode_put(b"greeting", b"hello"))
        >>> kv.decode_put(result.value) > 0, result.seq > 0
        (True, True)

        Raises ApplicationError when the service refused the operation; Timeout, SessionLost or ClientClosed when the
        result is not known (see `ambiguous`); Overloaded when the call was not sent; ResultLost or NotAuthorised.
        """
        return await self._order(RequestKind.APPLICATION, operation, timeout)

    @property
    def with_receipt(self) -> ReceiptClient:
        """The calls and reads that return a receipt with the result, as a proof for third parties.

        >>> revision, receipt = await client.with_receipt.put(b"greeting", b"hello")
        >>> entry, receipt = await client.with_receipt.get(b"greeting")
        >>> entry.value, receipt.verify(client.cluster).is_query
        (b'hello', True)
        """
        return ReceiptClient(self._order)

    async def receipts(
        self, seq: int, *, fresh: bool = False, timeout: float | timedelta | None = None
    ) -> list[Receipt]:
        """Receipts afterwards: one for each operation that the batch ``seq`` executed for this client's name.

        ``seq`` is that of a call's `Result`, or ``status().last_seq`` right after a call.  A receipt shows the whole
        request, with all calls that went out together.

        Replicas sign their journal at checkpoints, so this waits for the next one if need be.  With ``fresh`` the
        client sends requests without effect until the checkpoint is due.

        >>> from bft import kv
        >>> result = await client.call(kv.encode_put(b"greeting", b"hello"))
        >>> [receipt] = await client.receipts(result.seq, fresh=True)
        >>> receipt.verify(client.cluster).seq == result.seq
        True

        Raises NotSignedYet, ReceiptGone, NoQuorum, or ApplicationError: `permission_denied` if the batch has no such
        operation, `not_happened` if there is no such batch yet.  With ``fresh`` also raises the errors of `call`.
        """
        patience = self._patience(timeout, fresh=fresh)
        return await self._connection.receipts.of_calls(_natural(seq), self._identity.subject.name, patience)

    async def event_receipt(
        self,
        offset: int,
        topic_prefix: bytes | str = b"",
        *,
        fresh: bool = False,
        timeout: float | timedelta | None = None,
    ) -> EventReceipt:
        """The receipt of the event at ``offset``, even long after subscriptions have lost it.

        The service has to let this client subscribe now: to the event's whole topic, or to ``topic_prefix``, with which
        the topic has to begin.

        >>> async def prove(event: bft.ServiceEvent) -> None:
        ...     (await client.event_receipt(event.offset, fresh=True)).save("event.receipt")

        Waits and raises as `receipts` does.  The code is `permission_denied` also if no event has that offset.
        """
        patience = self._patience(timeout, fresh=fresh)
        name = self._identity.subject.name
        return await self._connection.receipts.of_event(_natural(offset), _topic(topic_prefix), name, patience)

    def _patience(self, timeout: float | timedelta | None, *, fresh: bool) -> Patience:
        return Patience(self._checked(b"", timeout)[1], self._advance_to_checkpoint if fresh else None)

    async def _advance_to_checkpoint(self, deadline: float) -> None:
        """Have requests without effect ordered, one after the other, until a checkpoint is due."""
        order = partial(self._call, self._own_loop(), b"", deadline, RequestKind.OFFSET)
        seq = (await order()).seq
        due = seq + -seq % self._cluster.parameters.checkpoint_interval
        while seq < due:
            seq = (await order()).seq

    async def _order(
        self, kind: RequestKind, operation: bytes, timeout: float | timedelta | None, vouchers: Vouchers | None = None
    ) -> Result:
        """As `call`, for any kind of request.  The replies go to `vouchers`, for a receipt."""
        loop, deadline = self._checked(operation, timeout)
        call = partial(self._call, loop, operation, deadline, kind, vouchers)
        if self._tracer is not None and self._has_spans and (name := _SPANS.get(kind)):
            return await traced(self._tracer, name, call, cluster=self._cluster.cluster, operation=operation)
        return await call()

    def _checked(self, operation: bytes, timeout: float | timedelta | None) -> tuple[asyncio.AbstractEventLoop, float]:
        """The event loop and the call's deadline.  Raises for arguments that cannot be sent."""
        loop = self._own_loop()
        if type(operation) is not bytes:
            raise TypeError(f"an operation is bytes, not {type(operation).__name__}")
        if len(operation) > self._operation_bytes_max:
            raise ValueError(
                f"an operation has {len(operation)} bytes; at most {self._operation_bytes_max} are allowed"
            )
        return loop, loop.time() + (self._timeout if timeout is None else _positive(timeout))

    def _own_loop(self) -> asyncio.AbstractEventLoop:
        """The loop that opened the client. Raises on any other loop, which no result would reach, or if closed."""
        loop = self._loop
        if loop is None:
            raise RuntimeError("open the client first: async with bft.connect(...) as client")
        if loop is not asyncio.get_running_loop():
            raise RuntimeError("a client serves the event loop that opened it: open another, or use bft.sync.connect")
        self._connection.check_open()
        return loop

    def service(self, service: type[S], *, user: str | None = None, timeout: float | timedelta | None = None) -> S:
        """The cluster's typed service: each of its operations is a coroutine, and each topic has `subscribe`.

        Example::

            ledger = client.service(Ledger)
            payment = await ledger.pay(to="south", amount=30, reference="invoice-17")
            payment, receipt = await ledger.pay.with_receipt(to="south", amount=5, reference="invoice-18")
            receipt = await ledger.entries.receipt(event.offset)  # as `event_receipt`

        ``timeout`` is for each call.  An operation raises the errors of `call`; ApplicationError has the code
        ``bad_argument`` for an argument that does not have its declared type.  With ``user`` the calls are made for
        that person of the client's member, which requires the role ``act-for-users``.
        """
        typed: S = stand_in(service, partial(RemoteOperation, self, timeout, user), partial(RemoteTopic, self, timeout))
        return typed

    @property
    def cluster(self) -> ClusterConfig:
        """The latest configuration that the client knows: the cluster's epoch and replicas may change."""
        return self._connection.cluster

    async def query(self, operation: bytes, *, ordered: bool = False, timeout: float | timedelta | None = None) -> Read:
        """Have the service's ``query`` answer a read, which shows every call that has returned and writes nothing.

        This is a fast read: all replicas answer, and the read is ordered only if they do not agree in time.  Reads that
        wait together go out in one message.  With ``ordered`` the read is ordered at once, and so sees the present time
        on the agreed clock, which stands still on an idle cluster.

        >>> from bft import kv
        >>> revision = await client.put(b"greeting", b"hello")
        >>> read = await client.query(kv.encode_get(b"greeting"))
        >>> kv.decode_get(read.value).value
        b'hello'

        Raises the errors of `call`.
        """
        loop, deadline = self._checked(operation, timeout)
        self._flush_soon(loop)
        if self._tracer is not None and self._has_spans:
            read = partial(self._read, loop, operation, deadline, ordered=ordered)
            return await traced(self._tracer, "bft.query", read, cluster=self._cluster.cluster, operation=operation)
        return await self._read(loop, operation, deadline, ordered=ordered)

    async def _read(self, loop: asyncio.AbstractEventLoop, operation: bytes, deadline: float, *, ordered: bool) -> Read:
        if not ordered:
            await self._inflight.acquire(deadline)
            try:  # half of the time is left for ordering the read
                agreed = await self._connection.fast_reads.read(operation, until=(loop.time() + deadline) / 2)
            finally:
                self._inflight.release()
            if agreed is not None and (value := _answered(agreed.result)) is not None:
                return Read(value, agreed.seq)
        return Read(*await self._call(loop, operation, deadline, RequestKind.QUERY), was_ordered=True)

    async def prove_stored(
        self,
        key: bytes | str,
        *,
        max_age: float | timedelta | None = None,
        check: ProofCheck | None = None,
        timeout: float | timedelta | None = None,
    ) -> Stored:
        """The value that the service stored under ``key`` at a stable checkpoint, with a proof.

        One replica answers, and another one if the proof does not hold, is older than ``max_age`` seconds or does
        not come, or if ``check`` raises VerificationFailed for the proof's content.  Raises NoProof when no replica
        helps, as before the first checkpoint.

        >>> from bft import kv
        >>> for _ in range(20):  # a checkpoint is taken every 4 batches here
        ...     revision = await client.put(b"greeting", b"hello")
        >>> stored = await client.prove_stored(kv.stored_key(b"greeting"))
        >>> kv.decode_entry(stored.proven.value).value, len(stored.proven.signers) >= 3
        (b'hello', True)
        """
        key = as_bytes(key)
        max_age = None if max_age is None else as_seconds(max_age)
        _, deadline = self._checked(key, timeout)
        await self._inflight.acquire(deadline)
        try:
            return await self._connection.stale_reads.prove(key, max_age=max_age, check=check, deadline=deadline)
        except NoProof:
            self._connection.check_open()  # the replicas may have refused the certificate meanwhile
            raise
        finally:
            self._inflight.release()

    async def _call(
        self,
        loop: asyncio.AbstractEventLoop,
        operation: bytes,
        deadline: float,
        kind: RequestKind,
        vouchers: Vouchers | None = None,
    ) -> Result:
        await self._inflight.acquire(deadline)
        try:
            waiter: asyncio.Future[Result] = loop.create_future()
            self._connection.dispatcher.submit(PendingCall(operation, deadline, waiter, kind, vouchers))
            self._flush_soon(loop)
            return await waiter
        finally:
            self._inflight.release()

    async def watch(
        self,
        prefix: bytes | str = b"",
        *,
        key: bytes | str | None = None,
        start: bytes | str = b"",
        end: bytes | str | None = None,
        since: int | None = None,
        previous: bool = False,
        progress: bool = False,
    ) -> AsyncGenerator[Change, None]:
        """Every change of keys that begin with ``prefix`` (or of the single ``key``), in order, until you stop.

        A change has all events of one revision, so you see a transaction as a whole.  The watch begins with revision
        ``since``, or with the next change.  At least one correct replica vouches for each change, and none is
        left out; the watch survives lost connections and view changes.  With ``previous`` each event has the entry
        that it replaced, unless that entry was very large.  ``start`` and ``end`` narrow the keys as in `range`.
        With ``progress``, about once a second a change without events tells how far only other keys have changed.

        To miss nothing and repeat nothing, resume after the revision that you read or handled last:

        >>> page = await client.range(prefix=b"job/")
        >>> done = await client.txn(then=[bft.Put(b"job/1", b""), bft.Put(b"job/2", b"")])
        >>> async for change in client.watch(b"job/", since=page.revision + 1):
        ...     print(change.revision == done.revision, [event.key for event in change.events])
        ...     break
        True [b'job/1', b'job/2']

        Raises Compacted when the replicas no longer know all events since then, Overloaded when this client or the
        replicas have too many watches, ClientClosed; without ``since`` also the errors of `call`.
        """
        self._own_loop()
        if isinstance(since, Offset):
            raise TypeError(
                "a watch takes a revision of the store, as `store_status` gives; an offset is for `subscribe`"
            )
        if since is None:
            since = (await self.store_status()).revision + 1
        start, end = within_prefix(prefix, start, end) if key is None else (as_bytes(key), as_bytes(key) + b"\0")
        feed = KeyFeed(start, end, previous)
        async with aclosing(self._connection.watches.follow(feed, _position(since), progress=progress)) as changes:
            async for change in changes:
                yield change

    @overload
    def subscribe(
        self, topic_prefix: bytes | str = b"", *, offset: int | None = None, progress: Literal[False] = False
    ) -> AsyncGenerator[ServiceEvent, None]: ...

    @overload
    def subscribe(
        self, topic_prefix: bytes | str = b"", *, offset: int | None = None, progress: bool
    ) -> AsyncGenerator[ServiceEvent | Progress, None]: ...

    async def subscribe(
        self, topic_prefix: bytes | str = b"", *, offset: int | None = None, progress: bool = False
    ) -> AsyncGenerator[ServiceEvent | Progress, None]:
        """Every event of the service whose topic begins with ``topic_prefix``, once and in order, until you stop.

        The subscription begins at ``offset``, or with the next event after the iteration has begun.  At least
        one correct replica vouches for each event, and none is left out; the subscription survives lost connections,
        view changes and changes of the members.  To miss nothing and repeat nothing, resume at the offset after
        the last event that you handled.  A subscription counts as a watch.  With ``progress``, about once a second a
        `Progress` tells how far there were only events of other topics: resume after it, because old events go.

        >>> async def follow(handled: int) -> None:
        ...     async for event in client.subscribe(b"north/", offset=handled + 1):
        ...         print(event.offset, event.topic, event.data)

        Raises EventsGone when the replicas no longer keep all events from there, ApplicationError when the service does
        not let this client see the topics, Overloaded and ClientClosed as `watch` does; without ``offset`` also the
        errors of `call`.
        """
        self._own_loop()
        topic_prefix = _topic(topic_prefix)
        since = _position(await self.next_offset() if offset is None else offset)
        feed: Feed[ServiceEvent | Progress] = TopicFeed(topic_prefix, since)
        async with aclosing(self._connection.watches.follow(feed, since, progress=progress)) as events:
            async for event in events:
                yield event

    async def next_offset(self, *, timeout: float | timedelta | None = None) -> Offset:
        """The offset from which `subscribe` gives the events of all later calls, and of no call that has returned.

        >>> await client.next_offset() > 0
        True

        Raises the errors of `call`.
        """
        return Offset.from_bytes((await self._order(RequestKind.OFFSET, b"", timeout)).value)

    async def journal(self, *, since: int | None = None, follow: bool = False) -> AsyncGenerator[ExecutedBatch, None]:
        """Every executed batch in order, with its operations, results and events, up to the latest journal checkpoint.

        The iteration begins with sequence number ``since``, or with the oldest batch that a replica keeps.  f + 1
        replicas have signed a checkpoint that proves each batch.  With ``follow`` the iteration waits for later
        checkpoints until you stop, also through outages and changes of the members.  It needs no session, but the
        policy must name the client in ``read_journal``; while access control is off, an admin certificate will do.

        >>> async def audit(handled: int) -> None:
        ...     async for batch in client.journal(since=handled + 1, follow=True):
        ...         print(batch.seq, [(each.client, each.result) for each in batch.operations])

        Raises JournalGap when the replicas have dropped the next batch, NotAuthorised, VerificationFailed when they
        signed two histories, RolledBack, ClientClosed; without ``follow`` also NoQuorum.
        """
        self._own_loop()
        connection = self._connection
        first = None if since is None else _position(since)
        async with (
            aclosing(JournalReader(connection.epochs, PresentReplicas(lambda: connection.identity))) as reader,
            aclosing(journal_batches(reader, first, follow=follow, check=connection.check_open)) as batches,
        ):
            async for batch in batches:
                yield executed(batch)

    def lease(self, ttl: float | timedelta = 10) -> AbstractAsyncContextManager[Lease]:
        """A lease of ``ttl`` seconds for an ``async with`` block, kept alive until the block ends.

        Keys written with the lease are deleted when the block ends, or soon after the process ends.  If the cluster is
        unreachable for so long that the lease may have expired, the block is cancelled and ends with LeaseLost.

        >>> async with client.lease() as lease:
        ...     revision = await client.put(b"worker/7", b"ready", lease=lease)
        >>> await client.get(b"worker/7") is None
        True
        """
        return held_lease(self, as_seconds(ttl))

    def lock(
        self,
        name: bytes | str,
        *,
        value: bytes | str = b"",
        ttl: float | timedelta = 10,
        wait: float | timedelta | None = None,
    ) -> AbstractAsyncContextManager[Lock]:
        """The lock ``name`` for an ``async with`` block; waiters get it first come, first served.

        Also an election: the holder leads, and `holder` returns the leader's ``value``.

        The holder has a lease of ``ttl`` seconds.  If the lease may have expired, the block is cancelled and ends with
        LeaseLost, before another client gets the lock.  But a process that is paused at the wrong moment notices late:
        so put the lock's ``guard`` into transactions, and give the fencing ``token``, which grows from holder to
        holder, to every other resource that the lock guards.

        >>> async with client.lock(b"cleaning", value=b"worker 7") as lock:
        ...     cleaned = await client.txn(compare=[lock.guard], then=[bft.Put(b"clean", b"yes")])
        ...     print(cleaned.succeeded, (await client.holder(b"cleaning")).value)
        True b'worker 7'

        Raises LockHeld if the lock was not free within ``wait`` seconds, and the errors of `call` and `watch`.
        """
        return held_lock(
            self,
            lambda key, since: self.watch(key=key, since=since),
            as_bytes(name),
            value=as_bytes(value),
            ttl=as_seconds(ttl),
            wait=None if wait is None else as_seconds(wait),
        )

    async def holder(self, name: bytes | str) -> Entry | None:
        """The entry that the holder of the lock ``name`` wrote, or None. ``create_revision`` is the fencing token.

        >>> await client.holder(b"cleaning") is None
        True
        """
        return await holder(self, as_bytes(name))

    def status(self) -> ClientStatus:
        """The client's view of the session and of the replicas.

        >>> status = client.status()
        >>> status.view, status.primary, len(status.replicas)
        (0, 0, 4)
        """
        dispatcher = self._connection.dispatcher
        reads = self._connection.fast_reads
        return ClientStatus(
            cluster=self._cluster.cluster,
            client=self._identity.subject.name,
            session=dispatcher.session,
            last_seq=dispatcher.last_seq,
            view=dispatcher.view,
            primary=dispatcher.primary,
            queued=dispatcher.queued,
            in_flight=dispatcher.in_flight,
            round_trip_s=dispatcher.round_trip_s,
            fast_reads=reads.accepted,
            fast_read_fallbacks=reads.fallbacks,
            replicas=self._connection.replicas,
        )

    def _flush_soon(self, loop: asyncio.AbstractEventLoop) -> None:
        """Later, so that all calls of the same turn of the loop go out in one request."""
        if not self._flush_due:
            self._flush_due = True
            loop.call_soon(self._flush)

    def _flush(self) -> None:
        self._flush_due = False
        self._connection.flush()
        self._has_spans = self._tracer is not None and has_provider()


def _answered(result: bytes) -> bytes | None:
    """The service's answer; None if the result is malformed.

    Raises ApplicationError if the service refused the read.
    """
    try:
        decoded = decode_result(result)
    except ValueError:
        return None
    if isinstance(decoded, Ok):
        return decoded.value
    raise ApplicationError(decoded.code, decoded.message)


def _topic(topic_prefix: bytes | str) -> bytes:
    topic_prefix = as_bytes(topic_prefix)
    if type(topic_prefix) is not bytes:
        raise TypeError(f"a topic is bytes or a string, not {type(topic_prefix).__name__}")
    if len(topic_prefix) > TOPIC_BYTES_MAX:
        raise ValueError(f"a topic has at most {TOPIC_BYTES_MAX} bytes, not {len(topic_prefix)}")
    return topic_prefix


def _natural(number: int) -> int:
    if not 0 < number <= _POSITION_MAX:
        raise ValueError(f"a sequence number or offset is above 0 and has at most 64 bits, unlike {number}")
    return int(number)


def _position(since: int) -> int:
    if since > _POSITION_MAX:
        raise ValueError(f"a revision or offset has at most 64 bits, not {since.bit_length()}")
    return max(int(since), 1)


def _positive(timeout: float | timedelta) -> float:
    seconds = as_seconds(timeout)
    if not seconds > 0:
        raise ValueError("timeout is a positive number of seconds")
    return seconds
