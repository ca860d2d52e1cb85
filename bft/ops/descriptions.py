"""Orders of administrators in plain words, as `bft audit` prints them."""

from typing import Any, Final

from bft.core.messages import RequestKind
from bft.epochs import Change
from bft.messagepack import unpack
from bft.statemachine.kv import prefix_end
from bft.statemachine.rights import described
from crypto.succession import ORDER_SIZE

_ACCESSES: Final = {"read": "read", "write": "write", "readwrite": "read and write"}


def in_words(kind: RequestKind, order: bytes) -> str:
    """Return what the order tells the replicas to do, for people; names and keys in it are escaped where needed."""
    if kind is RequestKind.RIGHTS:
        return _about_rights(unpack(order))
    if kind is RequestKind.REVOKE:
        serials = ", ".join([f"{int.from_bytes(serial):x}" for serial in unpack(order)])
        return f"revoke the certificates {serials}"
    if kind is RequestKind.CHANGE_REPLICA:
        return _about_a_replica(order)
    if kind is RequestKind.UPGRADE:
        return f"execute by version {order.decode('ascii')} from now on"
    if kind is RequestKind.ADMISSION:
        return _about_admission(unpack(order))
    return f"{kind.name.lower().replace('_', ' ')} {order.hex()}"


def _about_a_replica(order: bytes) -> str:

    change = Change.decode(order[ORDER_SIZE:])
    if change.entry is None:
        return f"let replica {change.replica} leave"
    return f"take in replica {change.replica} at {change.entry.peer}, with key {change.entry.public_key.hex()[:16]}"


def _about_admission(order: list[Any]) -> str:
    match order:
        case ["admit", name, key, is_administrator]:
            return f"admit the {'administrator' if is_administrator else 'client'} {name} with the key {key.hex()}"
        case ["expel", name]:
            return f"shut {name} out"
        case ["administrators", threshold, deciding]:
            return f"let {threshold} of these administrators decide, and no others: {_with_keys(deciding)}"
        case ["administrators", threshold, deciding, clients]:
            names = ", ".join([name for name, *_ in clients])
            together = f"let {threshold} of these administrators decide in place of the CA: {_with_keys(deciding)}"
            return f"{together}; these clients stay: {names or 'none'}"
    return repr(order)


def _with_keys(deciding: list[Any]) -> str:
    return ", ".join([f"{name} with the key {key.hex()}" for name, key in deciding])


def _about_rights(order: list[Any]) -> str:

    match order:
        case ["enable" | "disable" as switch]:
            return f"turn rights {'on' if switch == 'enable' else 'off'}"
        case ["add-role" | "delete-role" as command, role]:
            return f"{command.removesuffix('-role')} the role {role}"
        case ["grant-permission", role, access, start, end]:
            return f"let the role {role} {_ACCESSES[access]} {described(start, end)}"
        case ["revoke-permission", role, start, end]:
            return f"take its permission on {described(start, end)} from the role {role}"
        case ["grant-role", name, role]:
            return f"give {name} the role {role}"
        case ["revoke-role", name, role]:
            return f"take the role {role} from {name}"
    return _about_limits(order)


def _about_limits(order: list[Any]) -> str:
    match order:
        case ["set-store-limit", bytes_max]:
            return f"set the store's limit to {bytes_max / 2**20:.10g} MiB"
        case ["set-quota", prefix, bytes_max, keys_max]:
            keys = described(prefix, prefix_end(prefix))
            limits = [] if bytes_max is None else [f"{bytes_max / 2**20:g} MiB"]
            limits += [] if keys_max is None else [f"{keys_max} keys"]
            return f"set the quota of {keys} to {' and '.join(limits)}" if limits else f"remove the quota of {keys}"
    return repr(order)
