"""etcd's interface in JSON over HTTP. Each request becomes a call over gRPC, so both interfaces do the same.

Bytes are base64, numbers of 64 bits are strings, and fields with the default value are left out.
"""

import json
from base64 import b64decode
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from http import HTTPStatus
from typing import Any, Final

import grpc
import grpc.aio
from aiohttp import web
from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.json_format import MessageToDict, ParseDict, ParseError

from bft.etcd import messages as m
from bft.etcd.descriptors import Message
from bft.etcd.maintenance import VERSION

BODY_BYTES_MAX: Final = 4 << 20  # base64 makes 2 MiB longer by a third
Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

_UNARY: Final[Mapping[str, tuple[str, type[Message], type[Message]]]] = {
    "kv/range": ("KV/Range", m.RangeRequest, m.RangeResponse),
    "kv/put": ("KV/Put", m.PutRequest, m.PutResponse),
    "kv/deleterange": ("KV/DeleteRange", m.DeleteRangeRequest, m.DeleteRangeResponse),
    "kv/txn": ("KV/Txn", m.TxnRequest, m.TxnResponse),
    "kv/compaction": ("KV/Compact", m.CompactionRequest, m.HeaderOnly),
    "lease/grant": ("Lease/LeaseGrant", m.LeaseGrantRequest, m.LeaseGrantResponse),
    "lease/revoke": ("Lease/LeaseRevoke", m.LeaseRequest, m.HeaderOnly),
    "lease/timetolive": ("Lease/LeaseTimeToLive", m.LeaseTimeToLiveRequest, m.LeaseTimeToLiveResponse),
    "lease/leases": ("Lease/LeaseLeases", m.Empty, m.LeaseLeasesResponse),
    "auth/authenticate": ("Auth/Authenticate", m.Empty, m.HeaderOnly),
    "cluster/member/list": ("Cluster/MemberList", m.Empty, m.MemberListResponse),
    "maintenance/alarm": ("Maintenance/Alarm", m.Empty, m.AlarmResponse),
    "maintenance/defragment": ("Maintenance/Defragment", m.Empty, m.HeaderOnly),
    "maintenance/hash": ("Maintenance/Hash", m.Empty, m.HashKVResponse),
    "maintenance/status": ("Maintenance/Status", m.Empty, m.StatusResponse),
}
_STREAMS: Final[Mapping[str, tuple[str, type[Message], type[Message]]]] = {
    "watch": ("Watch/Watch", m.WatchRequest, m.WatchResponse),
    "lease/keepalive": ("Lease/LeaseKeepAlive", m.LeaseRequest, m.LeaseKeepAliveResponse),
}
_OLDER_PATHS: Final = ("lease/revoke", "lease/timetolive", "lease/leases")  # etcd also serves the paths below kv/
_INVALID: Final = grpc.StatusCode.INVALID_ARGUMENT
_HTTP_STATUS: Final = {
    _INVALID: HTTPStatus.BAD_REQUEST,
    grpc.StatusCode.OUT_OF_RANGE: HTTPStatus.BAD_REQUEST,
    grpc.StatusCode.NOT_FOUND: HTTPStatus.NOT_FOUND,
    grpc.StatusCode.FAILED_PRECONDITION: HTTPStatus.PRECONDITION_FAILED,
    grpc.StatusCode.RESOURCE_EXHAUSTED: HTTPStatus.TOO_MANY_REQUESTS,
    grpc.StatusCode.UNIMPLEMENTED: HTTPStatus.NOT_IMPLEMENTED,
    grpc.StatusCode.UNAVAILABLE: HTTPStatus.SERVICE_UNAVAILABLE,
}


def application(channel: grpc.aio.Channel) -> web.Application:
    """The interface as an application of aiohttp; `channel` leads to the gateway's own gRPC server."""
    made = web.Application(client_max_size=BODY_BYTES_MAX, middlewares=[_plain_errors, _refuse_web_pages])
    made.router.add_get("/version", _version)
    made.router.add_get("/health", _health(channel))
    for path, (method, request, response) in _UNARY.items():
        handler = _unary(channel.unary_unary(f"/etcdserverpb.{method}"), request, response)
        made.router.add_post(f"/v3/{path}", handler)
        if path in _OLDER_PATHS:
            made.router.add_post(f"/v3/kv/{path}", handler)
    for path, (method, request, response) in _STREAMS.items():
        made.router.add_post(
            f"/v3/{path}", _stream(channel.stream_stream(f"/etcdserverpb.{method}"), request, response)
        )
    return made


@web.middleware
async def _plain_errors(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Report unknown paths and methods in etcd's words."""
    try:
        return await handler(request)
    except web.HTTPClientError as error:
        return web.Response(text=f"{error.reason}\n", status=error.status)


@web.middleware
async def _refuse_web_pages(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Refuse a browser's request for a web page. Otherwise any page opened on the machine could use the store."""
    if "Origin" in request.headers:
        raise web.HTTPForbidden(reason="web pages cannot use this store")
    return await handler(request)


async def _version(_: web.Request) -> web.Response:
    release = VERSION.rpartition(".")[0]
    return _answer({"etcdserver": VERSION, "etcdcluster": f"{release}.0"})


def _health(channel: grpc.aio.Channel) -> Handler:
    call = channel.unary_unary("/etcdserverpb.Maintenance/Status")

    async def answer(_: web.Request) -> web.Response:
        try:
            await call(b"")
        except grpc.aio.AioRpcError:
            return _answer({"health": "false"}, HTTPStatus.SERVICE_UNAVAILABLE)
        return _answer({"health": "true"})

    return answer


def _unary(call: Any, kind: type[Message], answer_kind: type[Message]) -> Handler:
    async def answer(request: web.Request) -> web.Response:
        try:
            data = await call(_parsed(await request.read(), kind).SerializeToString())
        except ValueError as error:
            return _refusal(_INVALID, str(error))
        except grpc.aio.AioRpcError as error:
            return _refusal(error.code(), error.details() or "")
        return _answer(_as_json(answer_kind.FromString(data)))

    return answer


def _stream(call: Any, kind: type[Message], answer_kind: type[Message]) -> Handler:
    """One request, and a line for each answer."""

    async def answer(request: web.Request) -> web.StreamResponse:
        try:
            message = _parsed(await request.read(), kind)
        except ValueError as error:
            return _refusal(_INVALID, str(error))

        async def requests() -> AsyncIterator[bytes]:
            yield message.SerializeToString()

        lines = web.StreamResponse(headers={"Content-Type": "application/json"})
        try:
            async for data in call(requests()):
                if not lines.prepared:
                    await lines.prepare(request)
                line = _text({"result": _as_json(answer_kind.FromString(data))})
                await lines.write(f"{line}\n".encode())
        except grpc.aio.AioRpcError as error:
            if not lines.prepared:
                return _refusal(error.code(), error.details() or "")
            status = _http_status(error.code())
            told = {
                "grpc_code": error.code().value[0],
                "http_code": status,
                "message": error.details(),
                "http_status": status.phrase,
            }
            await lines.write(f"{_text({'error': told})}\n".encode())
        return lines

    return answer


# --- messages as JSON -------------------------------------------------------------------------------------------------


def _parsed(body: bytes, kind: type[Message]) -> Message:
    """Raises ValueError."""
    try:
        document = json.loads(body or b"{}")
        message: Message = ParseDict(_known(document, kind.DESCRIPTOR), kind())  # type: ignore[attr-defined]
    except ParseError as error:
        raise ValueError(str(error)) from None
    except RecursionError:
        raise ValueError("too deeply nested") from None
    return message


def _known(document: Any, descriptor: Descriptor) -> dict[str, Any]:
    """The document without unknown fields, which etcd ignores.

    Protobuf's own option to ignore unknown fields would also ignore misspelt enum names, and invalid base64 in bytes.
    """
    if not isinstance(document, dict):
        raise ParseError(f"{descriptor.name} is an object")
    fields = {name: field for field in descriptor.fields for name in (field.name, field.json_name)}
    return {name: _checked(value, fields[name]) for name, value in document.items() if name in fields}


def _checked(value: Any, field: FieldDescriptor) -> Any:
    if isinstance(value, list):
        return [_checked(item, field) for item in value]
    if value is not None and field.type == field.TYPE_MESSAGE:
        return _known(value, field.message_type)
    if isinstance(value, str) and field.type == field.TYPE_BYTES:
        b64decode(value, validate=True)
    return value


def _as_json(message: Message) -> dict[str, Any]:
    document: dict[str, Any] = MessageToDict(message, preserving_proto_field_name=True)
    return document


def _text(document: Any) -> str:
    return json.dumps(document, separators=(",", ":"), ensure_ascii=False)


def _http_status(code: grpc.StatusCode) -> HTTPStatus:
    return _HTTP_STATUS.get(code, HTTPStatus.INTERNAL_SERVER_ERROR)


def _refusal(code: grpc.StatusCode, text: str) -> web.Response:
    return _answer({"error": text, "message": text, "code": code.value[0]}, _http_status(code))


def _answer(document: Any, status: HTTPStatus = HTTPStatus.OK) -> web.Response:
    return web.Response(body=_text(document).encode(), status=status, content_type="application/json")
