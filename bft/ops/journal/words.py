"""The journal's operations and events as JSON values and in words.  Needs no code of the service.

A client chooses the bytes of an operation, so any bytes get a description, and all text for people is escaped.
"""

import json
from base64 import b64encode
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum
from typing import Any, Final, Literal, NamedTuple

from msgspec import Struct

from bft.config import ClusterConfig
from bft.errors import ApplicationError, InvalidMessage
from bft.governance.pending_commands import CommandKind, PendingCommand, decode_decision
from bft.governance.releases import Published
from bft.journal.records import JournalEvent
from bft.kv.summaries import KeyChange, Keys, name_of, summary_of
from bft.messagepack import bytes_of, pack_strict
from bft.node.member_keys import CertifiedMemberKeys
from bft.ops.descriptions import describe_command, identifier
from bft.ops.escaping import plain
from bft.proofs.journal_operations import JournalOperation
from bft.protocol.messages import SERVICE_KINDS, RequestKind
from bft.service.canonical import call_in, loads
from bft.service.loader import KEY_VALUE
from bft.service.results import NotOk, Ok, decode_result
from bft_crypto.names import member_of

_SHOWN_MAX: Final = 400
_VOTES: Final = ("propose", "approve", "second", "reject")
_UNREADABLE: Final = (ValueError, InvalidMessage, ApplicationError)


class Described(NamedTuple):
    """An operation; `arguments` and `result` are JSON values."""

    kind: Literal["call", "query", "admin", "other"]  #: other: it opens a session, or asks about governance
    name: str | None  #: None: bytes that only the service can read, which `arguments` has
    arguments: Any
    result: Any  #: None after a refusal
    keys: tuple[Keys, ...] = ()  #: that an operation of the key-value service names
    writes: tuple[KeyChange, ...] = ()  #: likewise, that it made
    user: str = ""  #: of the client's member, for whom a typed call was made


def describe(done: JournalOperation, config: ClusterConfig) -> Described:
    """`config` is that of the operation's epoch."""
    kind = done.request.kind
    value = done.result.value if isinstance(done.result, Ok) else None
    if kind not in SERVICE_KINDS:
        return _about_governance(done, value, config)
    how: Literal["call", "query"] = "query" if kind is RequestKind.QUERY else "call"
    if config.service == KEY_VALUE:
        with suppress(*_UNREADABLE):
            found = summary_of(done.operation, value)
            arguments = _fields(found.operation)
            return Described(how, name_of(found.operation), arguments, as_json(found.result), found.keys, found.writes)
    elif (call := call_in(done.operation)) is not None:
        return Described(how, call.name, call.arguments, None if value is None else typed_value(value), user=call.user)
    return Described(how, None, as_json(done.operation), as_json(value))


def _about_governance(done: JournalOperation, value: bytes | None, config: ClusterConfig) -> Described:
    kind = done.request.kind
    word = next(iter(decode_decision(done.operation)), None) if kind is RequestKind.PROPOSAL else None
    # `Admin.end_epoch` fills the batches with empty lists, and no administrator has tried to revoke anything then.
    is_revocation = kind is RequestKind.REVOKE and bool(done.operation)
    if word == "publish" and value is not None:
        with suppress(*_UNREADABLE):
            return Described("admin", "publish", {"release": Published.decode(value).code}, "applied")
    if not is_revocation and word not in _VOTES:
        return Described("other", kind.name.lower(), {}, None)
    name = word or "revoke"
    if value is not None:
        with suppress(*_UNREADABLE):
            if word:
                return _about_proposal(name, PendingCommand.decode(value))
            if listed := CertifiedMemberKeys(config).revoked(value, member_of(done.client)):
                serials = pack_strict([bytes_of(serial) for serial in sorted(listed.serials)])
                return Described("admin", name, {"what": describe_command(CommandKind.REVOKE, serials)}, "applied")
    return Described("admin", name, {}, None)


def _about_proposal(name: str, proposal: PendingCommand) -> Described:
    """The answer to a vote is the proposal as the vote has left it."""
    what = describe_command(proposal.kind, proposal.command)
    what += describe_command(CommandKind.POLICY, proposal.policy) if proposal.policy else []
    state = "open" if proposal.roll_call is None else "approved"
    if proposal.outcome:
        state = outcome.code if isinstance(outcome := decode_result(proposal.outcome), NotOk) else "applied"
    reason = {"reason": as_json(proposal.reason)} if proposal.reason else {}
    return Described("admin", name, {"proposal": identifier(proposal), **reason, "what": what}, state)


# --- JSON


def as_json(value: object) -> Any:
    """Bytes become a string if they are UTF-8, and otherwise `{"base64": ...}`; a struct becomes an object."""
    if isinstance(value, bytes):
        try:
            return value.decode()
        except UnicodeDecodeError:
            return {"base64": b64encode(value).decode()}
    if isinstance(value, Struct):
        return {name_of(value): _fields(value)} if value.__struct_config__.tag is not None else _fields(value)
    if isinstance(value, list | tuple):
        return [as_json(item) for item in value]
    return value.name.lower() if isinstance(value, Enum) else value


def _fields(struct: Struct) -> dict[str, Any]:
    """Without the fields that have their default."""
    names = struct.__struct_fields__
    defaults = dict(zip(reversed(names), reversed(struct.__struct_defaults__), strict=False))
    values = {name: getattr(struct, name) for name in names}
    return {name: as_json(value) for name, value in values.items() if name not in defaults or value != defaults[name]}


def typed_value(data: bytes) -> Any:
    """The result or the event of a typed service; any other bytes as `as_json` has them."""
    try:
        return loads(data)
    except ValueError:
        return as_json(data)


# --- words


def operation_lines(done: JournalOperation, described: Described) -> Iterator[str]:
    """What was asked and answered, and then what an admin command is about."""
    arguments = described.arguments
    what = []
    if described.kind == "admin":
        arguments = dict(arguments)
        what = arguments.pop("what", [])
    if described.name is None:
        asked = ascii(arguments)
    else:
        asked = f"{described.name}({', '.join([f'{name}={value!a}' for name, value in arguments.items()])})"
        if described.user:
            asked = f"for its user {described.user}: {asked}"
    asked = "query " * (described.kind == "query") + _cut(asked)
    if isinstance(done.result, NotOk):
        yield f"{asked} -> error {plain(done.result.code)}: {_cut(plain(done.result.message))}"
    else:
        yield asked if described.result is None else f"{asked} -> {_json_text(described.result)}"
    yield from what


def event_line(event: JournalEvent) -> str:
    """An event with its offset."""
    return f"event {event.offset} {as_json(event.topic)!a} {_json_text(typed_value(event.data))}"


def _json_text(value: object) -> str:
    """In printable ASCII, for the reason that `readable_call` gives."""
    return _cut(plain(json.dumps(value, separators=(",", ":"))))


def _cut(text: str) -> str:
    return text if len(text) <= _SHOWN_MAX else f"{text[:_SHOWN_MAX]}... ({len(text)} characters; --json has all)"
