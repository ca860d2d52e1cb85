"""A method of a typed service, and the encoding of a call to it."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cached_property
from inspect import Parameter, isasyncgenfunction, iscoroutinefunction, isgeneratorfunction, signature
from math import inf
from typing import Any, ClassVar, Final, get_type_hints

import msgspec.json
from msgspec import UNSET, Struct, defstruct

from bft.errors import ApplicationError
from bft.protocol.contract.call_stack import own_code
from bft.protocol.contract.canonical import (
    BACKSLASH,
    checking_work_of,
    dumps,
    dumps_in_order,
    has_long_number,
    loads,
    malformed_call,
    strings_in,
)
from bft.protocol.contract.state_machine import ReadContext
from bft.protocol.rules.limits import DIGITS_MAX
from bft.protocol.rules.refusals import TypedRefusal
from bft.protocol.rules.versions import Rules
from bft.protocol.values.call_encoding import encode_call, encode_renamed_call
from bft.protocol.values.codec import Codec
from bft.protocol.values.marks import Names, renames_of, require_distinct, require_version
from bft.protocol.values.names import current_schema, has_renamed
from bft.protocol.values.newer_values import as_json, has_received_newer, holds_newer
from bft.protocol.values.python_values import require_python_type
from bft.protocol.values.scalars import SCALARS, Writer, scalar_writer, with_scalars, writer_for
from bft.protocol.values.schema import Mismatch, Schema, summary_of, without_later_fields

_NAMED: Final = (Parameter.POSITIONAL_OR_KEYWORD, Parameter.KEYWORD_ONLY)


def _unchecked_call(name: str, arguments: object, _: Schema) -> bytes:
    return dumps_in_order([name, arguments])


def _lenient_writer(schema: Schema) -> Writer:
    """Leave other values unchanged, because a newer version may have made the scalar one member of a union."""
    write = scalar_writer(schema)
    return lambda value: write(value) if isinstance(value, SCALARS) else value


def _msgspec_may_err(json: bytes) -> bool:
    """Return whether msgspec could accept a number that is too long, or let `$` match before a final newline."""
    return (BACKSLASH in json and b'\\n"' in json) or (len(json) > DIGITS_MAX and has_long_number(json))


class Method:
    """A decorated method of a typed service.  It can be used once the service's class has been defined."""

    has_callers: ClassVar[bool] = True  # false if only the service itself passes the arguments

    def __init__(
        self,
        function: Callable[..., Any],
        *,
        since: int = 1,
        retired: int | None = None,
        renamed_from: Mapping[int, str] | None = None,
    ) -> None:
        given: object = function
        if isinstance(given, Method):
            raise TypeError(f"{given.function.__qualname__} can have only one of @operation, @query and @timer")
        if not callable(given):
            raise TypeError(
                f"@operation, @query and @timer expect a plain method, got {given!r}: name each option, as in "
                '@operation(role="clerk"), and pass the time of a timer to `schedule`'
            )
        if retired is not None:
            require_version(retired, f"`retired` of {function.__name__}")
        self.function: Final[Callable[..., Any]] = function
        self.since: Final = since
        self.retired: Final = retired
        self._renamed_from: Final = renamed_from
        self.__doc__ = function.__doc__

    def declare(self, name: str, where: str) -> None:
        """Inspect the method's signature when the service's class is defined.

        Raises TypeError if the signature is invalid or uses an unsupported type.
        """
        function = self.function
        if iscoroutinefunction(function) or isasyncgenfunction(function) or isgeneratorfunction(function):
            raise TypeError(
                f"{where} must be a plain method, not a coroutine or a generator: operations run to completion without "
                "waiting"
            )
        try:
            hints = get_type_hints(function, include_extras=True)
        except NameError as error:
            raise TypeError(f"{where}: {error}: define the type before the service") from None
        whole = signature(function)
        parameters = list(whole.parameters.values())
        context = hints.get(parameters[1].name, ReadContext) if len(parameters) > 1 else None
        if not (isinstance(context, type) and issubclass(context, ReadContext)):
            raise TypeError(f"{where} must take `self` and then `ctx` (a Context or ReadContext) before its arguments")
        self.context_type = context
        self.context_name = parameters[1].name
        # Passing the arguments by position is faster than by name, and only a wrapper could tell the difference.
        code = getattr(function, "__code__", None)
        self.is_positional = code is not None and code.co_varnames[: code.co_argcount] == tuple(whole.parameters)
        if "return" not in hints or any(p.name not in hints or p.kind not in _NAMED for p in parameters[2:]):
            raise TypeError(
                f"{where} must have a type annotation for each argument and for its result, and cannot have *args, "
                "**kwargs or positional-only arguments"
            )
        fields: list[Any] = [
            (p.name, hints[p.name], *([] if p.default is p.empty else [p.default])) for p in parameters[2:]
        ]
        named = {each: Names(each, renames_of(hint), f"{where}.{each}") for each, hint, *_ in fields}
        require_distinct(named, where)
        self._stored_names = stored = {each: names.first for each, names in named.items()}
        self._record = arguments = defstruct(name, fields, kw_only=True, forbid_unknown_fields=True, rename=stored)
        without_defaults: list[Any] = [(stored[each[0]], each[1], UNSET)[: len(each)] for each in fields]
        self._as_sent = as_sent = defstruct(name, without_defaults, kw_only=True)
        self.names = Names(name, self._renamed_from, where)
        self.name = name
        self.head = b'["%s"' % self.names.first.encode()
        self.arguments: Codec[Any] = Codec(arguments, where, from_callers=self.has_callers)
        self.result: Codec[Any] = Codec(hints["return"], f"the result of {where}")
        # From this version on, the Python types describe the same calls as the declaration.
        self._plain_since = inf if self.arguments.has_retired else self.arguments.newest
        self._has_renamed_argument = any(each != first for each, first in stored.items())
        self._signature = whole.replace(parameters=parameters[2:])
        self._decode_call = msgspec.json.Decoder(tuple[str, arguments]).decode  # type: ignore[valid-type]
        self._decode_as_sent = msgspec.json.Decoder(tuple[str, as_sent]).decode  # type: ignore[valid-type]

    @property
    def newest(self) -> int:
        """The latest version that has changed the declaration."""
        return max(self.since, self.retired or 1, self.names.newest, self.arguments.newest, self.result.newest)

    def exists_in(self, version: int) -> bool:
        return self.since <= version and (self.retired is None or version < self.retired)

    def describe(self, version: int, *, documented: bool) -> Schema:
        notes = {"description": summary_of(self.function) or ""} if documented else {}
        arguments = self.arguments.schema(version, documented=documented)
        return notes | {"arguments": arguments, "result": self.result.schema(version, documented=documented)}

    def declaration(self, version: int) -> Schema:
        return {"arguments": self.arguments.declaration(version), "result": self.result.declaration(version)}

    def bound(self, /, *arguments: Any, **named: Any) -> Any:
        """Bind the arguments of a Python call to a record, filling in defaults.  Raises TypeError."""
        return self._record(**self._signature.bind(*arguments, **named).arguments)

    def encode(self, /, *arguments: Any, **named: Any) -> bytes:
        """Encode a call to this method with the given arguments.

        The call is encoded for the earliest version that supports it, so a client can use a newer class than the
        cluster.  Raises TypeError if the arguments do not match the signature, and ApplicationError if a replica would
        refuse them.
        """
        given = dict(self._signature.bind(*arguments, **named).arguments)
        if self._has_renamed_argument:
            given = {self._stored_names[name]: value for name, value in given.items()}
        valid = self._evidently_valid(given)
        if valid is None:
            return self._checked_call(given)
        # msgspec knows neither what is retired nor the choices of earlier versions.
        needs_check = self.arguments.has_retired or self.arguments.has_later_choices
        if self.arguments.newest == 1 and not needs_check:
            return b"%s,%s]" % (self.head, valid)
        return self._earliest_call(msgspec.json.decode(valid), encode_call if needs_check else _unchecked_call)

    @cached_property
    def _sendable(self) -> Codec[Any]:
        """The arguments including what is retired, which a client may send while an earlier version is in force."""
        return Codec(self._record, self.arguments.where) if self.arguments.has_retired else self.arguments

    def _evidently_valid(self, given: dict[str, Any]) -> bytes | None:
        """Encode arguments that msgspec accepts unchanged, or return None if our own validation has to decide."""
        if has_received_newer() or self.arguments.reorders_fields:
            return None
        try:
            typed = require_python_type(given, self._as_sent)
            record = self._as_sent(**given)
            if dumps(typed) != dumps(record):  # msgspec converted a value, or dropped, added or moved a field
                return None
            encoded = self._sendable.dumps_typed(record)
        except Exception:  # noqa: BLE001 - e.g. from a record's `__post_init__`; validation must come first
            return None
        return None if _msgspec_may_err(encoded) else encoded

    def _checked_call(self, given: dict[str, Any]) -> bytes:
        """Encode a call with our own validation, which is authoritative and words every error."""
        try:
            encoded = self._as_json(given)
        except ValueError:
            raise TypedRefusal.ARGUMENT_NOT_ENCODABLE.error(name=self.name, digits_max=DIGITS_MAX) from None
        if holds_newer(given):  # only the replicas can validate what this class does not declare
            return dumps_in_order([self.names.first, {name: encoded[name] for name in given}])
        call = self._earliest_call(encoded, encode_call)
        try:
            require_python_type(given, self._record)
        except ValueError as error:
            raise TypedRefusal.ARGUMENT_OF_ANOTHER_TYPE.error(name=self.name, error=str(error)) from None
        return call

    def _as_json(self, given: dict[str, Any]) -> Any:
        write = self._sendable.write_scalars
        if holds_newer(given):
            write = writer_for(self._sendable.schema(self._sendable.newest), _lenient_writer)
        if write is None:
            return as_json(given)
        plain = as_json(given, with_scalars)
        try:
            return msgspec.json.decode(dumps_in_order(write(plain)))
        except TypeError as error:
            raise TypedRefusal.ARGUMENT_OF_ANOTHER_TYPE.error(name=self.name, error=str(error)) from None

    def _earliest_call(self, given: object, encode: Callable[[str, object, Schema], bytes]) -> bytes:
        """Encode a call for the earliest version that accepts the arguments.

        If no version does, raises the ApplicationError that the newest version would.
        """
        name = self.names.first
        newest = self.arguments.newest
        for version in range(1, newest):
            schema = self.arguments.schema(version)
            with suppress(ApplicationError, Mismatch):
                earlier = encode(name, without_later_fields(given, schema), schema)
                if self._are_equal(self._decoded(earlier), self._decoded(dumps_in_order([name, given]))):
                    return earlier
        if self._current_arguments is not None:  # so that a refusal uses the names of this class
            return encode_renamed_call(self.names.values, given, self._current_arguments)
        return encode(name, given, self.arguments.schema(newest))

    def _are_equal(self, arguments: Struct, others: Struct) -> bool:
        """Compare encodings, because `==` takes True for 1.  Only our own gives equal decimals the same places."""
        if dumps(arguments) == dumps(others):
            return True
        with suppress(TypeError):  # a record's `__post_init__` has made a value invalid
            return self.arguments.has_later_choices and self._sendable.dumps(arguments) == self._sendable.dumps(others)
        return False

    @cached_property
    def _current_arguments(self) -> Schema | None:
        """The newest schema of the arguments with their current names, or None if nothing was renamed."""
        schema = self.arguments.schema(self.arguments.newest)
        return current_schema(schema) if self.names.versions or has_renamed(schema) else None

    def arguments_of(self, ctx: ReadContext, call: bytes) -> Struct:
        """Decode the arguments of a call, which may be any bytes that begin with `head`.  Raises ApplicationError.

        Our own validation is authoritative.  It is skipped for the usual call, which is valid because it is the
        canonical encoding of what msgspec decodes it to.  The work charged depends only on the bytes and the
        declaration in force, because code that knows a later version may validate a call that earlier code skips.
        """
        store = ctx.store
        prices = store.rules.prices
        codec = self.arguments
        store.surcharge(checking_work_of(call, prices))
        if ctx.version >= codec.scalars_since:
            store.surcharge(prices.checked_text * strings_in(call))
        if ctx.version >= self._plain_since and self._may_decode_first(call, store.rules):
            sent = call[len(self.head) + 1 : -1]
            try:
                decode = own_code(self._decode_call) if codec.has_post_init else self._decode_call
                arguments: Struct = decode(call)[1]
                if codec.encodes_to(arguments, sent) or codec.encodes_to(self._decode_as_sent(call)[1], sent):
                    return arguments
            except Exception:  # noqa: BLE001, S110 - e.g. from a record's `__post_init__`; validation must come first
                pass
        return self._checked_arguments(ctx.version, call)

    def _may_decode_first(self, call: bytes, rules: Rules) -> bool:
        codec = self.arguments
        # msgspec accepts the declared order of a dataclass, which earlier versions allow besides the canonical one.
        if codec.reorders_fields and rules.orders_fields:
            return False
        if not rules.recognises_canonical:
            return codec.write_scalars is None and len(call) <= DIGITS_MAX and BACKSLASH not in call
        # A `__post_init__` must never see a scalar that has not been validated, such as the decimal 1e999999999.
        return not (codec.has_post_init and codec.write_scalars) and not _msgspec_may_err(call)

    def _checked_arguments(self, version: int, call: bytes) -> Struct:
        try:
            _, given = loads(call)
        except ValueError:
            raise malformed_call() from None
        if encode_call(self.names.first, given, self.arguments.schema(version)) != call:
            raise malformed_call()
        arguments: Struct = self._decoded(call)
        return arguments

    def _decoded(self, call: bytes) -> Any:
        try:
            return own_code(self._decode_call)(call)[1]
        except ValueError:  # a record's own `__post_init__`
            raise TypedRefusal.ARGUMENTS_REJECTED.error(name=self.names.first) from None
