"""A lock service with fencing tokens, which make an expired lock harmless.

Operations: `acquire NAME SECONDS` -> token; `renew NAME TOKEN SECONDS` -> token; `release NAME TOKEN`; `holder NAME` ->
token or nothing.  Locks expire by the cluster's agreed time, so no single clock decides.

A holder may sleep until the lock has expired and then go on as if it held the lock.  No lock service can prevent that.
So each holder gets a higher token than all earlier holders, and the guarded resource refuses a token that is lower than
the highest token seen so far (`Guarded`).
"""

from dataclasses import dataclass

from bft.service import ApplicationError, Context, StateMachine

_SECOND_NS = 1_000_000_000
_SECONDS_MAX = 86_400


class Locks(StateMachine):
    """Stores `TOKEN EXPIRY_NS HOLDER` for each lock.  The token is the operation's offset, which is never reused."""

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        match operation.split():
            case [b"acquire", name, seconds]:
                if _held(ctx, name) is not None:
                    raise ApplicationError("held", "somebody holds this lock")
                return _hold(ctx, name, ctx.offset, seconds)
            case [b"renew", name, token, seconds]:
                return _hold(ctx, name, _own(ctx, name, token), seconds)
            case [b"release", name, token]:
                _own(ctx, name, token)
                ctx.store.delete(name)
                return b""
            case [b"holder", name]:
                held = _held(ctx, name)
                return b"" if held is None else b"%d" % held[0]
            case _:
                raise ApplicationError("bad_operation", "acquire, renew, release or holder")


def _held(ctx: Context, name: bytes) -> tuple[int, bytes] | None:
    """Token and holder of a lock that is held now."""
    record = ctx.store.get(name)
    if record is None:
        return None
    token, expires_ns, holder = record.split(b" ", 2)
    return (int(token), holder) if int(expires_ns) > ctx.time_ns else None


def _own(ctx: Context, name: bytes, token: bytes) -> int:
    held = _held(ctx, name)
    if held is None or held != (_number(token), ctx.client):
        raise ApplicationError("lost", "this lock is not, or no longer, yours")
    return held[0]


def _hold(ctx: Context, name: bytes, token: int, seconds: bytes) -> bytes:
    duration_s = _number(seconds)
    if not 0 < duration_s <= _SECONDS_MAX:
        raise ApplicationError("bad_duration", f"a lock is held for 1..{_SECONDS_MAX} seconds")
    ctx.store.put(name, b"%d %d %s" % (token, ctx.time_ns + duration_s * _SECOND_NS, ctx.client))
    return b"%d" % token


def _number(text: bytes) -> int:
    if not text.isdigit() or len(text) > 18:
        raise ApplicationError("bad_number", "tokens and seconds are whole numbers")
    return int(text)


@dataclass(slots=True)
class Guarded:
    """A resource that a lock guards, such as a file. The resource remembers only the highest token."""

    content: str = ""
    highest: int = 0

    def write(self, content: str, token: int) -> None:
        """Write as the lock's holder.  Raises PermissionError if a later holder has written."""
        if token < self.highest:
            raise PermissionError(f"token {token} is old: {self.highest} was used since")
        self.highest = token
        self.content = content
