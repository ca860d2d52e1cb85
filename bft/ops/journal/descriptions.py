"""Describes the journal's operations and events as JSON values and as text, without needing the service's code.

A client chooses the bytes of an operation, so this module can describe arbitrary bytes, and escapes all text that is
displayed.
"""

import json
from base64 import b64encode
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum
from typing import Any, Final, Literal, NamedTuple

from msgspec import Struct

from bft.common.config import ClusterConfig
from bft.common.config.cluster import KEY_VALUE
from bft.common.escaping import plain, shortened
from bft.common.proofs.journal_operations import JournalOperation
from bft.common.proofs.member_keys import CertifiedMemberKeys
from bft.errors import ApplicationError, InvalidMessage
from bft.governance.pending_commands import CommandKind, PendingCommand, decode_decision
from bft.governance.releases import Published
from bft.journal.records import JournalEvent
from bft.kv.summaries import KeyChange, Keys, name_of, summary_of
from bft.ops.descriptions.commands import describe_command, identifier
from bft.protocol.contract.canonical import call_in, loads, on_behalf
from bft.protocol.contract.results import NotOk, Ok, decode_result
from bft.protocol.messagepack import bytes_of, pack_strict
from bft.protocol.messages import SERVICE_KINDS, RequestKind
from bft_crypto.names import member_of

_VOTES: Final = ("propose", "admit", "approve", "second", "reject")
_UNREADABLE: Final = (ValueError, InvalidMessage, ApplicationError)


class Described(NamedTuple):
    """A description of an operation.  `arguments` and `result` are JSON values."""

    kind: Literal["call", "query", "admin", "other"]  #: "other" opens a session or asks about governance
    name: str | None  #: None if only the service can parse the operation, whose bytes are then in `arguments`
    arguments: Any
    result: Any  #: None after a refusal
    keys: tuple[Keys, ...] = ()  #: the keys that an operation of the key-value service refers to
    writes: tuple[KeyChange, ...] = ()  #: the changes that an operation of the key-value service made
    user: str = ""  #: the user of the client's member on whose behalf a typed call was made
    roles: tuple[str, ...] | None = None  #: the roles that the call selected for that user, if it did


def describe(done: JournalOperation, config: ClusterConfig) -> Described:
    """Describe an executed operation.  `config` is the configuration of the operation's epoch."""
    kind = done.request.kind
    value = done.result.value if isinstance(done.result, Ok) else None
    if kind not in SERVICE_KINDS:
        return _about_governance(done, value, config)
    how: Literal["call", "query"] = "query" if kind is RequestKind.QUERY else "call"
    return describe_call(done.operation, value, config.service)._replace(kind=how)


def describe_call(operation: bytes, value: bytes | None, service: str) -> Described:
    """Describe a call of a service.  `value` is the encoded result, or None if the call was refused."""
    if service == KEY_VALUE:
        with suppress(*_UNREADABLE):
            found = summary_of(operation, value)
            name = name_of(found.operation)
            return Described("call", name, _fields(found.operation), as_json(found.result), found.keys, found.writes)
    else:
        call = call_in(operation)
        if call is not None:
            result = None if value is None else typed_value(value)
            return Described("call", call.name, call.arguments, result, user=call.user, roles=call.roles)
    return Described("call", None, as_json(operation), as_json(value))


def _about_governance(done: JournalOperation, value: bytes | None, config: ClusterConfig) -> Described:
    kind = done.request.kind
    word = next(iter(decode_decision(done.operation)), None) if kind is RequestKind.PROPOSAL else None
    # `Admin.end_epoch` fills batches with empty revocation lists, which are not attempts to revoke anything.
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
    """Describe a vote, whose result is the proposal in its state after the vote."""
    what = describe_command(proposal.kind, proposal.command)
    if proposal.policy:
        what += describe_command(CommandKind.POLICY, proposal.policy)
    state = "open" if proposal.roll_call is None else "approved"
    if proposal.outcome:
        outcome = decode_result(proposal.outcome)
        state = outcome.code if isinstance(outcome, NotOk) else "applied"
    reason = {"reason": as_json(proposal.reason)} if proposal.reason else {}
    return Described("admin", name, {"proposal": identifier(proposal), **reason, "what": what}, state)


# --- JSON


def as_json(value: object) -> Any:
    """Convert a value to JSON.

    Bytes become a string if they are valid UTF-8, and `{"base64": ...}` otherwise.  A struct becomes an object.
    """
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
    """Convert a struct's fields to JSON, omitting those that have their default value."""
    names = struct.__struct_fields__
    defaults = dict(zip(reversed(names), reversed(struct.__struct_defaults__), strict=False))
    values = {name: getattr(struct, name) for name in names}
    return {name: as_json(value) for name, value in values.items() if name not in defaults or value != defaults[name]}


def typed_value(data: bytes) -> Any:
    """Decode a result or event of a typed service.  Any other bytes are converted with `as_json`."""
    try:
        return loads(data)
    except ValueError:
        return as_json(data)


# --- words


def operation_lines(done: JournalOperation, described: Described) -> Iterator[str]:
    """Yield a line with the request and its result, followed, for an admin command, by its description."""
    what = []
    if described.kind == "admin":
        arguments = dict(described.arguments)
        what = arguments.pop("what", [])
        described = described._replace(arguments=arguments)
    asked = call_text(described)
    if described.kind == "query":
        asked = f"query {asked}"
    if isinstance(done.result, NotOk):
        yield f"{asked} -> error {plain(done.result.code)}: {shortened(plain(done.result.message))}"
    else:
        yield asked if described.result is None else f"{asked} -> {json_text(described.result)}"
    yield from what


def call_text(described: Described) -> str:
    """Format an operation in printable ASCII, such as `put(key='greeting', value='hello')`."""
    if described.name is None:
        return shortened(ascii(described.arguments))
    arguments = ", ".join([f"{name}={value!a}" for name, value in described.arguments.items()])
    user = on_behalf(described.user, described.roles)
    return shortened(user) + shortened(f"{described.name}({arguments})")


def event_line(event: JournalEvent) -> str:
    """Format an event and its offset as one line."""
    return f"event {event.offset} {as_json(event.topic)!a} {json_text(typed_value(event.data))}"


def json_text(value: object) -> str:
    """Format a value as JSON in printable ASCII.  See `readable_call` for the reason."""
    return shortened(plain(json.dumps(value, separators=(",", ":"))))
