"""Errors that only clients raise; the others are in `bft.errors`."""

from collections.abc import Mapping

from bft.errors import BftError, ExitCode, VerificationFailed


class NotAuthorised(BftError):
    """The replicas refuse this client's certificate: it expired, was revoked or not admitted, or is of another CA.

    With `ambiguous` the operation was sent and may have executed.
    """

    exit_code = ExitCode.CONFIGURATION

    def __init__(self, text: str, *, ambiguous: bool = False) -> None:
        super().__init__(text)
        self.ambiguous = ambiguous


class UpgradeRefused(BftError):
    """The replicas refuse to order an upgrade; the upgrade was not executed."""

    def __init__(self) -> None:
        super().__init__("the replicas do not know that version of execution, or this client may not upgrade")


class ResultLost(BftError):
    """The operation executed, but the replicas no longer have its result.  Do not submit it again."""


class LeaseLost(BftError):
    """The lease was not renewed in time, or was revoked: its keys are gone, or soon will be.

    A lock that was held with it is lost too.
    """


class LockHeld(BftError):
    """Somebody else held the lock for as long as the caller wanted to wait."""


class NoReceipt(VerificationFailed):
    """The result is right, but too few of the replies received so far prove it to others."""


class NoProof(VerificationFailed):
    """No replica proves the stored value, or only an older one than was asked for.  Use an ordered read."""


class ClientClosed(BftError):
    """The client was closed.  With `ambiguous` the operation was sent: it may have executed, or still will."""

    def __init__(self, text: str, *, ambiguous: bool = False) -> None:
        super().__init__(text)
        self.ambiguous = ambiguous


def by_reason(reasons: Mapping[int, str]) -> str:
    """Why replicas did not help, in one line: each reason once, with its replicas."""
    who: dict[str, list[int]] = {}
    for replica, reason in sorted(reasons.items()):
        who.setdefault(reason, []).append(replica)
    return "; ".join(
        f"replica{'s' * (len(replicas) > 1)} {', '.join(map(str, replicas))}: {reason}"
        for reason, replicas in who.items()
    )
