"""An import copies etcd's state at one revision, or fails with advice and can be run again."""

import asyncio
import ssl
from base64 import b64decode, b64encode
from collections.abc import Callable
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from bft import kv
from bft.client import Result
from bft.errors import ApplicationError, BftError, ExitCode
from bft.gateways.etcd import importer
from bft.testing import ServiceHarness

REVISION = 500


class Move:
    """An empty store, and a fake etcd at `REVISION` that implements only what an import reads."""

    def __init__(self, entries: dict[bytes, kv.Entry], leases: dict[int, int] | None = None) -> None:
        self.entries, self.leases, self.revision = entries, leases or {}, REVISION
        self.interfere: Callable[[web.BaseRequest, dict[str, Any]], web.Response | None] = lambda *_: None
        self.store = ServiceHarness(kv.KeyValue())
        self.largest_operation = 0

    def run(self, user: tuple[str, str] | None = None, *, fresh: bool = True) -> importer.Imported:
        async def run() -> importer.Imported:
            async with RawTestServer(self._answer) as server:
                url, tls = f"http://127.0.0.1:{server.port}", ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
                async with importer.reading(url, tls=tls, user=user, timeout=60) as etcd:
                    return await importer.import_store(
                        etcd, self._call, holder="gateway", progress=lambda *_: None, fresh=fresh
                    )

        return asyncio.run(run())

    def stored(self) -> dict[bytes, kv.Entry]:
        found: dict[bytes, kv.Entry] = {}
        start: bytes | None = b""
        while start is not None:
            page = kv.decode_range(self.store.query(kv.encode_range(start)))
            found.update(page.items)
            start = page.next
        return found

    async def _call(self, operation: bytes) -> Result:
        self.largest_operation = max(self.largest_operation, len(operation))
        return Result(self.store.call(operation, client="admin"), 1)

    async def _answer(self, request: web.BaseRequest) -> web.Response:
        asked = await request.json()
        if (response := self.interfere(request, asked)) is not None:
            return response
        answer: dict[str, Any] = {"header": {"revision": str(self.revision)}}
        if request.path == "/v3/lease/leases":
            answer["leases"] = [{"ID": str(lease)} for lease in self.leases]
        elif request.path == "/v3/lease/timetolive":
            ttl = self.leases.get(int(asked["ID"]))
            answer |= {"ID": asked["ID"]} | ({"TTL": "1", "grantedTTL": str(ttl)} if ttl else {"TTL": "-1"})
        elif "limit" in asked:
            assert asked["revision"] == REVISION
            keys = sorted(key for key in self.entries if key >= b64decode(asked["key"]))
            answer |= {"kvs": list(map(self._pair, keys[: asked["limit"]])), "more": len(keys) > asked["limit"]}
        return web.json_response(answer)

    def _pair(self, key: bytes) -> dict[str, str]:
        entry = self.entries[key]
        numbers = {name: str(getattr(entry, name)) for name in ("create_revision", "mod_revision", "version", "lease")}
        return {"key": b64encode(key).decode(), "value": b64encode(entry.value).decode(), **numbers}


def entries(count: int, value: bytes = b"v") -> dict[bytes, kv.Entry]:
    return {b"k/%04d" % number: kv.Entry(value, 400, 300, 1 + number) for number in range(count)}


def refusal(status: int, code: int, message: str) -> web.Response:
    return web.json_response({"error": message, "message": message, "code": code}, status=status)


def test_a_large_import_preserves_values_revisions_and_versions():
    move = Move(entries(1100, b"v" * 500))
    assert move.run() == (REVISION, 1100, 0, 0)
    assert move.stored() == move.entries
    assert kv.decode_put(move.store.call(kv.encode_put(b"next", b""))) == REVISION + 1


def test_importing_an_empty_etcd_preserves_its_revision():
    move = Move({})
    move.run()
    assert kv.decode_status(move.store.query(kv.encode_status())).revision == REVISION


def test_large_values_are_imported_in_operations_that_fit_the_request_limit():
    move = Move(entries(3, b"v" * kv.VALUE_BYTES_MAX))
    move.run()
    assert move.stored() == move.entries
    assert move.largest_operation < kv.VALUE_BYTES_MAX + 1000


def test_an_oversized_page_is_refetched_in_smaller_pages(monkeypatch):
    monkeypatch.setattr(importer, "RESPONSE_BYTES_MAX", 20_000)
    move = Move(entries(20, b"v" * 10_000) | entries(7))
    asked_from = []
    move.interfere = lambda _, asked: asked_from.append(asked["key"]) if "limit" in asked else None
    move.run()
    assert move.stored() == move.entries
    assert len(set(asked_from)) < len(asked_from)


@pytest.mark.parametrize(("lease", "ttl"), [(kv.LEASE_MAX, 60), (-5, 70), (9, 2)], ids=["held", "no keys", "ended"])
def test_imported_leases_keep_their_ttl_and_expired_leases_get_the_minimum(lease: int, ttl: int):
    held = {b"a": kv.Entry(b"", 3, 3, 1, lease=kv.LEASE_MAX), b"b": kv.Entry(b"", 4, 4, 1, lease=9)}
    move = Move(held, {kv.LEASE_MAX: 60, -5: 70})
    move.run()
    assert move.stored() == held
    assert kv.decode_lease_status(move.store.call(kv.encode_lease_status(lease))).ttl == ttl


def test_an_imported_lease_belongs_to_the_given_holder_not_the_importer():
    move = Move({}, {7: 60})
    move.run()
    move.store.grant("gateway", "any")
    move.store.call(kv.encode_lease_keep_alive(7), client="gateway")
    with pytest.raises(ApplicationError, match="does not belong"):
        move.store.call(kv.encode_lease_keep_alive(7), client="admin")


def test_writes_to_etcd_during_the_import_fail_it_unless_they_are_accepted():
    move = Move(entries(3))
    move.interfere = lambda _, asked: setattr(move, "revision", REVISION + 7) if "limit" in asked else None
    with pytest.raises(BftError, match=r"etcd advanced .* --no-fresh"):
        move.run()
    move.revision = REVISION
    assert move.run(fresh=False).later_revisions == 7


def test_an_import_interrupted_by_compaction_blocks_the_store_until_it_is_rerun():
    move = Move(entries(10))
    move.interfere = lambda _, asked: refusal(400, 11, "compacted") if asked.get("limit", 0) > 2 else None
    with pytest.raises(BftError, match=r"etcd has compacted .* run the import again"):
        move.run()
    with pytest.raises(ApplicationError, match="import is in progress"):
        move.stored()
    move.entries, move.interfere = {b"other": kv.Entry(b"", 2, 2, 1)}, lambda *_: None
    move.run()
    assert move.stored() == move.entries


@pytest.mark.parametrize(("key", "value"), [(kv.KEY_BYTES_MAX + 1, 0), (5, kv.VALUE_BYTES_MAX + 1)])
def test_the_import_error_identifies_an_oversized_key_or_value(key: int, value: int):
    with pytest.raises(BftError, match=r"key 'kkkkk.* exceeds the store's limit .* delete it in etcd"):
        Move({b"k" * key: kv.Entry(b"v" * value, 2, 2, 1)}).run()


def test_importing_into_a_used_store_fails_and_leaves_it_unchanged():
    move = Move(entries(3))
    move.store.call(kv.encode_put(b"mine", b""))
    with pytest.raises(ApplicationError, match="create a new cluster"):
        move.run()
    assert list(move.stored()) == [b"mine"]


def test_importing_without_the_root_role_explains_how_to_obtain_it():
    move = Move(entries(3))
    move.store.grant("admin", "other")
    with pytest.raises(ApplicationError, match="`bft policy grant admin root`"):
        move.run()


def test_an_expired_auth_token_is_refreshed():
    move, tokens = Move(entries(3)), ["first", "second"]

    def authenticate(request: web.BaseRequest, asked: dict[str, Any]) -> web.Response | None:
        if asked == {"name": "root", "password": "secret"}:
            return web.json_response({"token": tokens.pop(0)})
        valid = {"second"} if "limit" in asked else {"first", "second"}
        return None if request.headers.get("Authorization") in valid else refusal(401, 16, "invalid auth token")

    move.interfere = authenticate
    assert move.run(("root", "secret")).keys == 3


@pytest.mark.parametrize(
    ("status", "body", "advice", "code"),
    [
        (404, "404 page not found", "enable-grpc-gateway", ExitCode.ENVIRONMENT),
        (200, "<html>", "enable-grpc-gateway", ExitCode.ENVIRONMENT),
        (400, '{"code": 3, "message": "user name is empty"}', "pass --user", ExitCode.ENVIRONMENT),
        (503, '{"code": 14, "message": "no leader"}', '"no leader": check etcd', ExitCode.ENVIRONMENT),
        (400, "CommonName of client", "without a common name", ExitCode.CONFIGURATION),
    ],
)
def test_an_etcd_error_produces_advice_and_leaves_the_store_usable(status: int, body: str, advice: str, code: int):
    move = Move({})
    move.interfere = lambda *_: web.Response(status=status, text=body)
    with pytest.raises(BftError, match=advice) as raised:
        move.run()
    assert raised.value.exit_code == code
    assert move.stored() == {}
