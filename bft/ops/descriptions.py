"""Admin commands and proposals in plain words, for the audit trail and for approving administrators."""

import re
from contextlib import suppress
from typing import Any, Final

from bft.governance.administrators import Administrators
from bft.governance.pending_commands import PendingCommand
from bft.kv import prefix_end
from bft.messagepack import unpack
from bft.ops.escaping import plain
from bft.proofs.epochs import ReplicaChange
from bft.protocol.messages import RequestKind
from bft.service import OperationRefused
from bft.service.grants import described
from bft.service.results import Error, decode_result
from bft_crypto.ca_commands import COMMAND_SIZE

_ID_LENGTH: Final = 12
_SECOND_NS: Final = 10**9
_ACCESSES: Final = {"read": "read", "write": "write", "readwrite": "read and write"}


def describe_command(kind: RequestKind, command: bytes) -> str:
    """Describe the effect of an admin command for people; names and keys are escaped where needed."""
    if kind is RequestKind.RIGHTS:
        return _about_access_control(unpack(command))
    if kind is RequestKind.REVOKE:
        serials = ", ".join([f"{int.from_bytes(serial):x}" for serial in unpack(command)])
        return f"revoke the certificates {serials}"
    if kind is RequestKind.CHANGE_REPLICA:
        return _about_a_replica(command)
    if kind is RequestKind.UPGRADE:
        return f"execute by version {command.decode('ascii')} from now on"
    if kind is RequestKind.ADMISSION:
        return _about_admission(unpack(command))
    return f"{kind.name.lower().replace('_', ' ')} {command.hex()}"


def _about_a_replica(command: bytes) -> str:
    change = ReplicaChange.decode(command[COMMAND_SIZE:])
    if change.entry is None:
        return f"remove replica {change.replica}"
    return f"add replica {change.replica} at {change.entry.peer}, with key {change.entry.public_key.hex()[:16]}"


def _about_admission(command: list[Any]) -> str:
    match command:
        case ["admit", name, key, is_administrator]:
            return f"admit the {'administrator' if is_administrator else 'client'} {name} with the key {key.hex()}"
        case ["expel", name]:
            return f"expel {name}"
        case ["administrators", threshold, deciding]:
            return f"let {threshold} of these administrators decide, and no others: {_with_keys(deciding)}"
        case ["administrators", threshold, deciding, clients]:
            names = ", ".join([name for name, *_ in clients])
            together = f"let {threshold} of these administrators decide in place of the CA: {_with_keys(deciding)}"
            return f"{together}; these clients stay: {names or 'none'}"
    return repr(command)


def _with_keys(deciding: list[Any]) -> str:
    return ", ".join([f"{name} with the key {key.hex()}" for name, key in deciding])


def _about_access_control(command: list[Any]) -> str:
    match command:
        case ["enable" | "disable" as switch]:
            return f"{switch} access control"
        case ["add-role" | "delete-role" as verb, role]:
            return f"{verb.removesuffix('-role')} the role {role}"
        case ["grant-permission", role, access, start, end]:
            return f"let the role {role} {_ACCESSES[access]} {described(start, end)}"
        case ["revoke-permission", role, start, end]:
            return f"take its permission on {described(start, end)} from the role {role}"
        case ["grant-role", name, role]:
            return f"give {name} the role {role}"
        case ["revoke-role", name, role]:
            return f"take the role {role} from {name}"
    return _about_limits(command)


def _about_limits(command: list[Any]) -> str:
    match command:
        case ["set-store-limit", bytes_max]:
            return f"set the store's limit to {bytes_max / 2**20:.10g} MiB"
        case ["set-quota", prefix, bytes_max, keys_max]:
            keys = described(prefix, prefix_end(prefix))
            limits = [] if bytes_max is None else [f"{bytes_max / 2**20:g} MiB"]
            limits += [] if keys_max is None else [f"{keys_max} keys"]
            return f"set the quota of {keys} to {' and '.join(limits)}" if limits else f"remove the quota of {keys}"
    return repr(command)


def identifier(proposal: PendingCommand) -> str:
    """The short prefix of the digest that names a proposal on the command line."""
    return proposal.digest.hex()[:_ID_LENGTH]


def describe_proposal(proposal: PendingCommand) -> str:
    """The command in words.  A hostile administrator may have proposed any bytes."""
    try:
        return plain(describe_command(proposal.kind, proposal.command))
    except Exception:  # noqa: BLE001 (whatever a decoder makes of them)
        return "an admin command that this version of bft cannot read: do not approve it"


def brief(proposal: PendingCommand) -> str:
    """As `describe_proposal`, with shortened keys, for a table."""
    return re.sub(r"\b([0-9a-f]{12})[0-9a-f]{52}\b", r"\1", describe_proposal(proposal))


def changes(proposal: PendingCommand, now: Administrators) -> list[str]:
    """How a command changes the administrators and the admitted clients, so that no key hides in a long list."""
    if proposal.kind is not RequestKind.ADMISSION:
        return []
    try:
        after = now.changed(proposal.command)
    except OperationRefused:
        return []
    found = [f"it takes {after.threshold} and not {now.threshold}"] if after.threshold != now.threshold else []
    found += [f"{name} decides no more" for name in now.deciding if name not in after.deciding]
    found += [f"{name} is new" for name in after.deciding if name not in now.deciding]
    found += [f"{name} has another key" for name, key in after.deciding.items() if now.deciding.get(name, key) != key]
    found += [
        f"{name} has another key, and the current key loses access"
        for name, client in after.admitted.items()
        if now.admitted.get(name, client).key != client.key
    ]
    return found


def exact_command(proposal: PendingCommand) -> str:
    """The whole command; `describe_proposal` may shorten long keys."""
    kind = proposal.kind.name.lower()
    if proposal.kind in (RequestKind.RIGHTS, RequestKind.ADMISSION):
        with suppress(ValueError, TypeError):
            return plain(f"{kind} {' '.join(map(_word, unpack(proposal.command)))}")
    return f"{kind} {proposal.command.hex()}"


def _word(value: object) -> str:
    return value.hex() if isinstance(value, bytes) and not value.isascii() else repr(value)


def state(proposal: PendingCommand, time_ns: int, deciding: Administrators) -> str:
    """The proposal's outcome, or the approvals that are still missing."""
    if proposal.outcome:
        outcome = decode_result(proposal.outcome)
        return plain(f"{outcome.code}: {outcome.message}") if isinstance(outcome, Error) else "applied"
    if not proposal.is_open(time_ns):
        return "not approved in time"
    missing = deciding.threshold - len(proposal.approvals)
    return f"needs {missing} more, within {_duration(proposal.until_ns - time_ns)}"


def _duration(ns: int) -> str:
    hours = ns // (3600 * _SECOND_NS)
    return (
        f"{hours // 24} days" if hours >= 48 else f"{hours} hours" if hours >= 2 else f"{ns // (60 * _SECOND_NS)} min"
    )


def summary(proposal: PendingCommand, time_ns: int, deciding: Administrators) -> str:
    """Several lines with everything that an approval is for."""
    lines = [f"proposal {identifier(proposal)} of {proposal.proposer}", f"  what:      {describe_proposal(proposal)}"]
    if proposal.kind is not RequestKind.ADMISSION:  # the description of an admission is already exact
        lines.append(f"  exactly:   {exact_command(proposal)}")
    if proposal.is_open(time_ns):
        lines += [f"  changes:   {change}" for change in changes(proposal, deciding)]
    lines += [f"  approved:  {', '.join(proposal.approvals)}", f"  state:     {state(proposal, time_ns, deciding)}"]
    return "\n".join(lines)
