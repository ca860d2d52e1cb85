"""Copies a running etcd into an empty store, using etcd's JSON API.  `bft.kv.imports` is the store's side.

The keys are read in pages at a single revision.  Only one page and the IDs of the leases are kept in memory.
"""

import asyncio
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager
from http import HTTPStatus
from itertools import batched
from pathlib import Path
from typing import Any, Final, NamedTuple

import aiohttp
import msgspec
from msgspec import Struct

from bft import kv
from bft.client import Result
from bft.common.input_files import read_text
from bft.common.net.http_client import http_session
from bft.errors import ApplicationError, BftError, ConfigurationError, EnvironmentFailure, Timeout
from bft.gateways.etcd.errors import GrpcStatus
from bft.gateways.etcd.leases import TTL_MIN_S
from bft.protocol.rules.limits import IMPORTED_REVISION_MAX

PAGE_KEYS_MAX: Final = 1000
RESPONSE_BYTES_MAX: Final = 32 << 20  # etcd limits pages only by key count, so a larger page is reread in parts
_OPERATION_KEYS_MAX: Final = 200  # well within the limit on work, even if the keys are long
_OPERATION_BYTES_MAX: Final = 1 << 20  # a single key may exceed the limit
_LEASES_AT_ONCE: Final = 32
_SHOWN_BYTES_MAX: Final = 120
_UNAUTHENTICATED: Final = 16  # gRPC's status
_ABOUT_USERS: Final = (
    GrpcStatus.INVALID_ARGUMENT,
    GrpcStatus.FAILED_PRECONDITION,
    GrpcStatus.PERMISSION_DENIED,
    _UNAUTHENTICATED,
)
_ALL_KEYS: Final = b"\0"  # as the first key, and as the end of a range
_AGAIN: Final = "run the import again"
_REMEDIES: Final = {  # keyed by the store's error code
    "no_space": f"after raising the limit, {_AGAIN}",
    "quota_exceeded": f"raise the quota with `bft policy apply`, then {_AGAIN}",
    "too_many_leases": "or create a cluster with a higher leases_per_tenant",
    "bad_operation": f"make sure that no other import is running, then {_AGAIN}",
}


class _Header(Struct):
    revision: int


class _Pair(Struct):
    key: bytes
    create_revision: int
    mod_revision: int
    version: int
    value: bytes = b""
    lease: int = 0


class _Page(Struct):
    header: _Header
    kvs: list[_Pair] = []
    more: bool = False
    count: int = 0


class _Lease(Struct, rename={"number": "ID", "granted_ttl": "grantedTTL"}):
    number: int
    granted_ttl: int = 0  # 0: the lease has ended


class _Leases(Struct):
    leases: list[_Lease] = []


class _Token(Struct):
    token: str


class _Refusal(Struct):
    code: int
    message: str


class _TooLarge(BftError):
    """A response exceeds `RESPONSE_BYTES_MAX`."""


class Imported(NamedTuple):
    """The outcome of an import."""

    revision: int
    keys: int
    leases: int
    later_revisions: int  # revisions that etcd created during the import, which were not copied


class Etcd:
    """A client that reads from one member of an etcd cluster.  Every method can raise BftError."""

    def __init__(self, session: aiohttp.ClientSession, url: str, user: tuple[str, str] | None) -> None:
        self._session = session
        self._url = url
        self._user = user
        self._headers: dict[str, str] = {}

    async def present(self) -> tuple[int, int]:
        """Return etcd's current revision and its number of keys."""
        page = await self._ask("kv/range", _Page, key=_ALL_KEYS, range_end=_ALL_KEYS, count_only=True)
        return page.header.revision, page.count

    async def pages(self, revision: int) -> AsyncIterator[list[_Pair]]:
        """Yield all keys at a revision, in pages.  Pages start small and grow, because the value sizes are unknown."""
        start = _ALL_KEYS
        limit = 1
        while True:
            try:
                page = await self._ask(
                    "kv/range", _Page, key=start, range_end=_ALL_KEYS, limit=limit, revision=revision
                )
            except _TooLarge:
                if limit == 1:
                    raise _too_long(f"the first value at or after key {_shown(start)}", kv.VALUE_BYTES_MAX) from None
                limit = 1
                continue
            yield page.kvs
            if not page.more:
                return
            start = page.kvs[-1].key + b"\0"
            if sum(map(_bytes_of, page.kvs)) < RESPONSE_BYTES_MAX // 8:
                limit = min(2 * limit, PAGE_KEYS_MAX)

    async def leases(self, attached: set[int]) -> list[tuple[int, int]]:
        """Return the ID and granted TTL of each lease in etcd or in `attached`.  Expired leases get the minimum TTL."""
        numbers = sorted(attached.union(each.number for each in (await self._ask("lease/leases", _Leases)).leases))
        found: list[_Lease] = []
        for some in batched(numbers, _LEASES_AT_ONCE, strict=False):
            asked = [self._ask("lease/timetolive", _Lease, ID=str(each)) for each in some]
            found += await asyncio.gather(*asked)
        return [(each.number, each.granted_ttl or TTL_MIN_S) for each in found]

    async def log_in(self) -> None:
        """Authenticate and store the token, if a user was specified."""
        if self._user is not None:
            answer = await self._post("auth/authenticate", {"name": self._user[0], "password": self._user[1]}, {})
            self._headers = {"Authorization": self._decoded(*answer, _Token).token}

    async def _ask[T](self, path: str, kind: type[T], **request: Any) -> T:
        status, body = await self._post(path, request, self._headers)
        if status == HTTPStatus.UNAUTHORIZED:  # a token may expire during the import
            await self.log_in()
            status, body = await self._post(path, request, self._headers)
        return self._decoded(status, body, kind)

    async def _post(self, path: str, request: dict[str, Any], headers: dict[str, str]) -> tuple[int, bytearray]:
        url = f"{self._url}/v3/{path}"
        data = msgspec.json.encode(request)
        body = bytearray()
        try:
            async with self._session.post(url, data=data, headers=headers, allow_redirects=False) as response:
                async for part in response.content.iter_any():
                    body += part
                    if len(body) > RESPONSE_BYTES_MAX:
                        raise _TooLarge(f"etcd's response from {url} is too large: revoke any unused leases")
                return response.status, body
        except (aiohttp.ClientError, TimeoutError) as error:
            reason = str(error) or "timed out"
            raise EnvironmentFailure(
                f"etcd at {self._url} is not responding ({reason}): check --endpoint, --cacert and --cert, "
                f"then {_AGAIN}"
            ) from error

    def _decoded[T](self, status: int, body: bytearray, kind: type[T]) -> T:
        if status == HTTPStatus.BAD_REQUEST and body.startswith(b"CommonName"):
            raise ConfigurationError(
                "etcd has authentication enabled, so its JSON API rejects certificates with a common name: specify "
                "--user, and pass --cert a certificate without a common name"
            )
        try:
            if status == HTTPStatus.OK:
                return msgspec.json.decode(body, type=kind, strict=False)  # not strict, because numbers are strings
            refusal = msgspec.json.decode(body, type=_Refusal)
        except msgspec.DecodeError, RecursionError:
            raise EnvironmentFailure(
                f"{self._url} returned {status} {_shown(bytes(body).strip())}, which is not a response from etcd's "
                "JSON API: specify a client URL of etcd 3.4 or newer that has enable-grpc-gateway set"
            ) from None
        if refusal.code == GrpcStatus.OUT_OF_RANGE:
            raise BftError(f"etcd has compacted the revision that was being read: stop etcd's writers, then {_AGAIN}")
        remedy = f"check etcd, then {_AGAIN}"
        if refusal.code in _ABOUT_USERS:
            remedy = "if etcd has authentication enabled, pass --user a user that can read all keys; otherwise omit it"
        raise EnvironmentFailure(f'etcd at {self._url} returned "{refusal.message}": {remedy}')


def tls_context(ca: Path | None, certificate: Path | None, key: Path | None) -> ssl.SSLContext:
    """Create a TLS context that trusts `ca` (by default the system's CAs) and presents `certificate`, if any.

    Raises ConfigurationError or EnvironmentFailure if a file cannot be loaded.
    """
    for path in filter(None, (ca, certificate, key)):
        read_text(path)  # only for the checks and their messages: ssl reads the file again
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # Python's default rejects some certificates that etcdctl accepts
    try:
        if ca:
            context.load_verify_locations(ca)
        else:
            context.load_default_certs()
    except OSError as error:
        raise ConfigurationError(
            f"could not load {ca}: {error.strerror}: pass the certificate of etcd's CA to --cacert"
        ) from error
    try:
        if certificate is not None:
            context.load_cert_chain(certificate, key)
    except OSError as error:
        raise ConfigurationError(
            f"could not load {certificate} and {key}: {error.strerror}: pass a client's certificate to --cert and its "
            "key to --key"
        ) from error
    return context


@asynccontextmanager
async def reading(
    url: str, *, tls: ssl.SSLContext, user: tuple[str, str] | None, timeout: float
) -> AsyncIterator[Etcd]:
    """Connect to the etcd at `url` for the duration of the block.

    `user` is a name and a password, and `timeout` is the number of seconds to wait for each response.
    """
    async with http_session(timeout, tls) as session:
        etcd = Etcd(session, url, user)
        await etcd.log_in()
        yield etcd


async def import_store(
    etcd: Etcd,
    call: Callable[[bytes], Awaitable[Result]],
    *,
    holder: str,
    progress: Callable[[int, int], object],
    fresh: bool = True,
) -> Imported:
    """Import the current contents of etcd into the store, executing the operations with a client's `call` method.

    `progress` is called with the number of keys imported so far and the total.  The imported leases belong to the
    client named `holder`.  On failure, raises a BftError that says what to do next; the import can then be run again.
    Unless `fresh` is false, it is a failure if etcd changes meanwhile, because a finished import cannot be repeated.
    """
    revision, total = await etcd.present()
    if revision > IMPORTED_REVISION_MAX:
        raise BftError(
            f"etcd's revision must be at most {IMPORTED_REVISION_MAX}, got {revision}: copy the keys with "
            "`etcdctl make-mirror` instead"
        )
    while not kv.decode_import_begin(await _execute(call, kv.encode_import_begin(revision))):
        pass
    done = 0
    attached = set[int]()
    async for page in etcd.pages(revision):
        for items in _in_operations(page):
            await _execute(call, kv.encode_import(revision, items, (), holder=holder))
            attached.update(entry.lease for _, entry in items if entry.lease)
            done += len(items)
            progress(done, total)
    # Import the leases last, because a lease's TTL starts running as soon as the store has it.
    leases = await etcd.leases(attached)
    latest, _ = await etcd.present()
    if fresh and latest > revision:
        raise BftError(
            f"etcd advanced from revision {revision} to {latest} during the import, through writes or lease expiries: "
            f"stop etcd's writers, then {_AGAIN}, or pass --no-fresh to do without such changes"
        )
    for some in batched(leases, kv.RANGE_LIMIT_MAX, strict=False):
        await _execute(call, kv.encode_import(revision, (), some, holder=holder))
    await _execute(call, kv.encode_import_end(revision))
    return Imported(revision, done, len(leases), latest - revision)


async def _execute(call: Callable[[bytes], Awaitable[Result]], operation: bytes) -> bytes:
    try:
        return (await call(operation)).value
    except ApplicationError as error:
        if error.code not in _REMEDIES:
            raise
        raise ApplicationError(error.code, f"{error}; {_REMEDIES[error.code]}") from error
    except Timeout as error:
        raise Timeout(f"{error}; {_AGAIN} when the cluster is responding", ambiguous=error.ambiguous) from error
    except ValueError as error:
        raise ConfigurationError(f"{error}: create a cluster with the default request_bytes_max") from error


def _in_operations(page: list[_Pair]) -> Iterator[list[tuple[bytes, kv.Entry]]]:
    items: list[tuple[bytes, kv.Entry]] = []
    size = 0
    for pair in page:
        if len(pair.key) > kv.KEY_BYTES_MAX:
            raise _too_long(f"key {_shown(pair.key)}", kv.KEY_BYTES_MAX)
        if len(pair.value) > kv.VALUE_BYTES_MAX:
            raise _too_long(f"the value of key {_shown(pair.key)}", kv.VALUE_BYTES_MAX)
        if items and (len(items) == _OPERATION_KEYS_MAX or size + _bytes_of(pair) > _OPERATION_BYTES_MAX):
            yield items
            items = []
            size = 0
        entry = kv.Entry(pair.value, pair.mod_revision, pair.create_revision, pair.version, lease=pair.lease)
        items.append((pair.key, entry))
        size += _bytes_of(pair)
    if items:
        yield items


def _bytes_of(pair: _Pair) -> int:
    return len(pair.key) + len(pair.value)


def _too_long(what: str, bytes_max: int) -> BftError:
    return BftError(f"{what} exceeds the store's limit of {bytes_max} bytes: delete it in etcd, then {_AGAIN}")


def _shown(text: bytes) -> str:
    """Return the beginning of a key or a response, quoted for an error message."""
    quoted = repr(text[:_SHOWN_BYTES_MAX]).removeprefix("b")
    if len(text) > _SHOWN_BYTES_MAX:
        return quoted + "..."
    return quoted
