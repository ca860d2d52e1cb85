"""The administrators that decide together, and the admitted clients, in the replicated state.

A cluster with one administrator has no such record: there the CA decides alone.  Otherwise a certificate of the CA is
not enough, because the CA's key may be stolen: name, public key and kind of the certificate must all be in the record.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple, TypeVar

from bft.messagepack import pack_strict, unpack, unpack_bounded
from bft.protocol.messages import ClientKey
from bft.service import OperationRefused

ADMINISTRATORS_MAX: Final = 12
_RECORD_BYTES_MAX: Final = 1 << 19  # about ten thousand clients
_CLIENTS_MAX: Final = _RECORD_BYTES_MAX // 32
_KEY_BYTES: Final = 32
_ARRAYS_MORE: Final = ADMINISTRATORS_MAX + 4  # beside the clients' arrays: the administrators' and the outer arrays
_NAME_LENGTH_MAX: Final = 64
# How deep an array may be nested depends on whether msgpack has the C extension: so both builds give the same answer.
_NO_COMMAND: Final = "this is no admin command about clients or administrators"
T = TypeVar("T")


class AdmittedClient(NamedTuple):
    """A client that the administrators admitted."""

    key: ClientKey
    is_administrator: bool  # as certified: such a client may see the status and make backups, but does not decide


class Administrators:
    """The administrators and the admitted clients.  Immutable: `changed` returns a new object."""

    def __init__(self, record: bytes = b"") -> None:
        """Read a `record`; nothing: the CA decides alone."""
        threshold, deciding, admitted = unpack(record) if record else (0, [], [])
        self.threshold: Final[int] = threshold  # so many approve a proposal; 0: the CA decides alone
        self.deciding: Final[Mapping[str, ClientKey]] = dict(deciding)
        self.admitted: Final[Mapping[str, AdmittedClient]] = {name: AdmittedClient(*rest) for name, *rest in admitted}
        self.record: Final = record

    @classmethod
    def of(
        cls, threshold: int, deciding: Mapping[str, ClientKey], admitted: Mapping[str, AdmittedClient] | None = None
    ) -> Administrators:
        """Raises OperationRefused if the administrators could never decide, or the record is invalid or too large."""
        others = admitted or {}
        names = [*deciding, *others]
        keys = [*deciding.values(), *[client.key for client in others.values()]]
        if not 1 <= threshold <= len(deciding) <= ADMINISTRATORS_MAX:
            raise OperationRefused(
                "bad_threshold",
                f"{threshold} of {len(deciding)} administrators can never approve anything: name at most "
                f"{ADMINISTRATORS_MAX}, and a threshold from 1 to their number",
            )
        if not all(map(_is_name, names)) or any(len(key) != _KEY_BYTES for key in keys):
            raise OperationRefused("bad_operation", "a client has a name, as in its certificate, and a key of 32 bytes")
        if len(set(keys)) < len(keys) or len(set(names)) < len(names):
            raise OperationRefused("key_in_use", "each name has one key, and needs one of its own")
        record = pack_strict(
            [threshold, sorted(deciding.items()), [[name, *client] for name, client in sorted(others.items())]]
        )
        if len(record) > _RECORD_BYTES_MAX:
            raise OperationRefused("too_many_clients", f"all admitted clients together have {_RECORD_BYTES_MAX} bytes")
        return cls(record)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Administrators) and other.record == self.record

    def __hash__(self) -> int:
        return hash(self.record)

    def without_clients(self) -> Administrators:
        """Only the administrators, for an answer that is not about clients."""
        return self.of(self.threshold, self.deciding) if self.threshold else self

    def decides(self, name: str, key: ClientKey) -> bool:
        """Whether ``name`` is an administrator, and ``key`` is the key on record for that administrator."""
        return self.deciding.get(name) == key

    def admits(self, name: str, key: ClientKey, *, is_administrator: bool) -> bool:
        """Whether a client with a valid certificate for the name, key and kind may use the cluster.

        An administrator may also have a client's certificate for the same key, for the administrator's programs.
        """
        if not self.threshold or self.decides(name, key):
            return True
        return self.admitted.get(name) == (key, is_administrator)

    def changed(self, command: bytes) -> Administrators:
        """Apply an admin command of `encode_admission`.  Raises OperationRefused."""
        if not self.threshold:
            return self._appointed(command)
        match decode(command):
            case ["admit", str(name), bytes(key), bool(is_administrator)]:
                if name in self.deciding:
                    raise OperationRefused("is_administrator", f"{name} is an administrator already")
                admitted = {**self.admitted, name: AdmittedClient(key, is_administrator)}
                return self.of(self.threshold, self.deciding, admitted)
            case ["expel", str(name)]:
                if name not in self.admitted:
                    raise OperationRefused("not_admitted", f"no client {name[:_NAME_LENGTH_MAX]!r} is admitted")
                admitted = {other: client for other, client in self.admitted.items() if other != name}
                return self.of(self.threshold, self.deciding, admitted)
            case ["administrators", int(threshold), list(pairs)] if threshold is not True:
                deciding = _by_name(_pair, pairs)
                admitted = {name: client for name, client in self.admitted.items() if name not in deciding}
                return self.of(threshold, deciding, admitted)
            case _:
                raise OperationRefused("bad_operation", _NO_COMMAND)

    def _appointed(self, command: bytes) -> Administrators:
        """The first joint administrators; the command names all clients, because no record exists yet."""
        match decode(command, items_max=_CLIENTS_MAX):
            case ["administrators", int(threshold), list(pairs), list(clients)] if threshold is not True:
                return self.of(threshold, _by_name(_pair, pairs), _by_name(_client, clients))
        raise OperationRefused("bad_operation", _NO_COMMAND)


CA_DECIDES: Final = Administrators()


def encode_admission(*words: Any) -> bytes:
    """Return an admin command about the admitted clients or the administrators.

    ("admit", name, key, is_administrator), ("expel", name), or ("administrators", threshold, [[name, key], ...]): all
    administrators from then on.  Where the CA decided alone, the last command also lists all clients that stay: [[name,
    key, is_administrator], ...].  ``is_administrator`` is the kind of the certificate.
    """
    return pack_strict(words)


def decode(operation: bytes, *, items_max: int = ADMINISTRATORS_MAX + 1) -> list[Any]:
    """Return a list of words from a client; an empty list if the operation is no such list."""
    try:
        words = unpack_bounded(operation, array_max=items_max, arrays_max=items_max + _ARRAYS_MORE)
    except ValueError:
        words = None
    return words if type(words) is list else []


def _is_name(text: str) -> bool:
    return 0 < len(text) <= _NAME_LENGTH_MAX and text.isascii() and text.isprintable()


def _by_name(read: Callable[[Any], tuple[str, T]], items: list[Any]) -> dict[str, T]:
    found = dict(map(read, items))
    if len(found) < len(items):
        raise OperationRefused("bad_operation", "a name is there twice")
    return found


def _pair(item: Any) -> tuple[str, ClientKey]:
    match item:
        case [str(name), bytes(key)]:
            return name, key
    raise OperationRefused("bad_operation", _NO_COMMAND)


def _client(item: Any) -> tuple[str, AdmittedClient]:
    match item:
        case [str(name), bytes(key), bool(is_administrator)]:
            return name, AdmittedClient(key, is_administrator)
    raise OperationRefused("bad_operation", _NO_COMMAND)
