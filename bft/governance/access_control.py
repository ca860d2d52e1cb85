"""Roles, permissions on keys, quotas, and the store's limit.  For operators: docs/rights.md.

The terms come from etcd's role-based access control.  Everything here is one record of the replicated state, and
changes only while a batch executes, so every correct replica refuses the same operations.
"""

from typing import Any, Final

from bft.messagepack import pack_strict, unpack, unpack_bounded
from bft.service import DENIED, Grants, OperationRefused
from bft.service.grants import ACCESSES, ROOT, Range, described
from bft.state.quotas import QUOTAS_MAX, Limits

JOINT_ADMINISTRATORS: Final = ""  # the name under which an approved proposal is applied; no certificate has this name
RECORD_BYTES_MAX: Final = 1 << 20
NAME_LENGTH_MAX: Final = 64
KEY_BYTES_MAX: Final = 4096
STORE_LIMIT_MAX: Final = 1 << 40  # bytes
_GRANTS_MAX: Final = 4096  # names with cached grants


class AccessControl:
    """Roles, role holders, quotas and the store's limit.  Immutable: `execute` returns a new object."""

    def __init__(self, record: bytes = b"") -> None:
        """Decode a `record`; an empty record means that access control is disabled and there are no roles."""
        enabled, roles, users, quotas, store_bytes_max = unpack(record) if record else (False, [], [], [], None)
        self.enabled: bool = enabled
        self.roles: dict[str, dict[Range, str]] = {
            role: {(start, end): access for start, end, access in permissions} for role, permissions in roles
        }
        self.users: dict[str, frozenset[str]] = {name: frozenset(held) for name, held in users}
        self.quotas: dict[bytes, Limits] = {prefix: (bytes_max, keys_max) for prefix, bytes_max, keys_max in quotas}
        self.store_bytes_max: int | None = store_bytes_max  # None: the cluster's initial limit is in force
        self.record: bytes = record
        self._grants: dict[str, Grants] = {}

    def of(self, name: str) -> Grants | None:
        """The grants of a certified name; None while access control is disabled, when every name may do everything."""
        if not self.enabled:
            return None
        grants = self._grants.get(name)
        if grants is None:
            roles = self.users.get(name, frozenset())
            permissions = [permission for role in sorted(roles) for permission in self.roles.get(role, {}).items()]
            if len(self._grants) >= _GRANTS_MAX:
                self._grants.clear()
            grants = self._grants[name] = Grants(name, roles, permissions)
        return grants

    def may_change(self, name: str, *, is_administrator: bool) -> bool:
        """Whether ``name`` may change access control.

        While access control is disabled, an administrator's certificate is needed, because otherwise any client could
        escalate privileges in advance.  Administrators who decide together need no role, so they cannot be locked out.
        """
        if name == JOINT_ADMINISTRATORS:
            return True
        return ROOT in self.users.get(name, ()) if self.enabled else is_administrator

    def execute(self, operation: bytes, *, name: str, is_administrator: bool) -> tuple[bytes, "AccessControl"]:
        """Apply an admin command of `name`; return the answer and the next access control.  Raises OperationRefused."""
        command = _decode(operation)
        may_change = self.may_change(name, is_administrator=is_administrator)
        if command == ["show"]:
            return (self if may_change else self._visible_to(name)).record, self
        if not may_change:
            needed = f"the role {ROOT}" if self.enabled else "an administrator's certificate"
            raise OperationRefused(DENIED, f"{name} has no right to change rights: that takes {needed}")
        after = AccessControl(self.record)
        after._change(command)
        if after.enabled and name != JOINT_ADMINISTRATORS and ROOT not in after.users.get(name, ()):
            # So root always keeps a holder that has shown that the name is certified, and not misspelt.
            raise OperationRefused(
                "locked_out",
                f"{name} would not have the role {ROOT} then: grant it first, or let another holder take it away",
            )
        after._write()
        if len(after.record) > RECORD_BYTES_MAX:
            raise OperationRefused("too_many_rights", f"all rights together have at most {RECORD_BYTES_MAX} bytes")
        return b"", after

    def _visible_to(self, name: str) -> "AccessControl":
        """The roles and permissions of ``name`` alone."""
        seen = AccessControl()
        seen.enabled = self.enabled
        if (held := self.users.get(name)) is not None:
            seen.users = {name: held}
            seen.roles = {role: permissions for role, permissions in self.roles.items() if role in held}
        seen._write()
        return seen

    def _write(self) -> None:
        """Encode the record.  The record depends on the content alone, and not on the order of the changes."""
        roles = [
            [role, [[*keys, held[keys]] for keys in sorted(held, key=_range_key)]]
            for role, held in sorted(self.roles.items())
        ]
        users = [[name, sorted(held)] for name, held in sorted(self.users.items())]
        quotas = [[prefix, *self.quotas[prefix]] for prefix in sorted(self.quotas)]
        self.record = pack_strict([self.enabled, roles, users, quotas, self.store_bytes_max])

    def _change(self, command: list[Any]) -> None:
        match command:
            case ["enable" | "disable" as switch]:
                self.enabled = switch == "enable"
            case ["grant-role", str(name), str(role)]:
                if role != ROOT:
                    self._permissions(role)
                self.users[_name(name)] = self.users.get(name, frozenset()) | {role}
            case ["revoke-role", str(name), str(role)]:
                held = self.users.get(name, frozenset())
                if role not in held:
                    raise OperationRefused("not_granted", f"{name} does not have the role {role}")
                self.users = _without_empty(self.users | {name: held - {role}})
            case ["set-quota", bytes(prefix), int() | None as bytes_max, int() | None as keys_max]:
                is_number = bool not in (type(bytes_max), type(keys_max)) and min(bytes_max or 0, keys_max or 0) >= 0
                if len(prefix) > KEY_BYTES_MAX or not is_number:
                    raise OperationRefused("bad_operation", "a quota is of a prefix, a number of bytes and one of keys")
                self.quotas[prefix] = bytes_max, keys_max
                if (bytes_max, keys_max) == (None, None):
                    del self.quotas[prefix]
                if len(self.quotas) > QUOTAS_MAX:
                    raise OperationRefused("too_many_quotas", f"there are at most {QUOTAS_MAX} quotas")
            case ["set-store-limit", bytes_max]:
                self.store_bytes_max = _store_limit(bytes_max)
            case _:
                self._change_role(command)

    def _change_role(self, command: list[Any]) -> None:
        match command:
            case ["add-role", str(role)]:
                if role == ROOT or role in self.roles:
                    raise OperationRefused("role_exists", f"there is a role {role} already")
                self.roles[_name(role)] = {}
            case ["delete-role", str(role)]:
                self._permissions(role)
                del self.roles[role]
                self.users = _without_empty({name: held - {role} for name, held in self.users.items()})
            case ["grant-permission", str(role), str(access), bytes(start), bytes() | None as end]:
                if access not in ACCESSES or len(start) > KEY_BYTES_MAX or not _is_range(start, end):
                    raise OperationRefused("bad_operation", "a permission is read, write or readwrite, and a range")
                self._permissions(role)[start, end] = access
            case ["revoke-permission", str(role), bytes(start), bytes() | None as end]:
                if self._permissions(role).pop((start, end), None) is None:
                    raise OperationRefused("no_permission", f"{role} has no permission on {described(start, end)}")
            case _:
                raise OperationRefused("bad_operation", "this is no admin command about access rights")

    def _permissions(self, role: str) -> dict[Range, str]:
        """The permissions of a role that can be changed."""
        if role == ROOT:
            raise OperationRefused("bad_operation", f"{ROOT} may do everything, and stays as it is")
        if role not in self.roles:
            raise OperationRefused("no_role", f"there is no role {role[:NAME_LENGTH_MAX]}: add it first")
        return self.roles[role]


def encode_access_command(*words: str | bytes | int | None) -> bytes:
    """Return an admin command for `AccessControl.execute`: a subcommand of `bft rights` and the operands."""
    return pack_strict(words)


def _decode(operation: bytes) -> list[Any]:
    try:
        command = unpack_bounded(operation, array_max=5, arrays_max=1)
    except ValueError:
        command = None
    return command if type(command) is list else []


def _name(text: str) -> str:
    if not (0 < len(text) <= NAME_LENGTH_MAX and text.isascii() and text.isprintable()):
        raise OperationRefused("bad_name", f"a name is 1..{NAME_LENGTH_MAX} printable ASCII characters")
    return text


def _store_limit(bytes_max: object) -> int:
    if type(bytes_max) is not int or not 0 < bytes_max <= STORE_LIMIT_MAX:
        raise OperationRefused("bad_operation", f"the store's limit is a number of bytes from 1 to {STORE_LIMIT_MAX}")
    return bytes_max


def _is_range(start: bytes, end: bytes | None) -> bool:
    return end is None or (start < end and len(end) <= KEY_BYTES_MAX + 1)


def _without_empty(users: dict[str, frozenset[str]]) -> dict[str, frozenset[str]]:
    return {name: held for name, held in users.items() if held}


def _range_key(keys: Range) -> tuple[bytes, bool, bytes]:
    start, end = keys
    return start, end is None, end or b""
