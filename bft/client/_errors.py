"""Errors that only clients raise; all other errors are in `bft.errors`."""

from collections.abc import Mapping
from typing import Any, Final

from bft.errors import ApplicationError, BftError, ExitCode, VerificationFailed
from bft.proofs.receipt import Receipt

DISK_FULL: Final = "disk_full"  # the code of an ApplicationError for a call that the replicas' disks have no space for


class NotAuthorised(BftError):
    """The replicas refuse the client's certificate as expired, revoked, or issued by no CA of a member.

    With `ambiguous` the operation was sent and may have executed.
    """

    exit_code = ExitCode.CONFIGURATION

    def __init__(self, text: str, *, ambiguous: bool = False) -> None:
        super().__init__(text)
        self.ambiguous = ambiguous
        self.executed = "maybe" if ambiguous else "no"


class UpgradeRefused(BftError):
    """The replicas refuse to order an upgrade; it was not executed."""

    def __init__(self) -> None:
        super().__init__("the replicas do not know that version of execution, or this client may not upgrade")


class ResultLost(BftError):
    """The operation executed, but the replicas no longer have the result. Do not submit it again."""

    executed = "yes"


class LeaseLost(BftError):
    """The lease was not renewed in time, or was revoked: the attached keys are gone, or soon will be.

    A lock that was held with the lease is lost too.
    """


class LockHeld(BftError):
    """Another client held the lock for as long as the caller wanted to wait."""


class NoReceipt(VerificationFailed):
    """The operation executed and `result` is right, but the replies do not prove it to a third party."""

    executed = "yes"

    def __init__(self, text: str, result: Any) -> None:
        super().__init__(text)
        self.result = result


class ProvenRefusal(ApplicationError):
    """The service refused a call of `Client.with_receipt`, and `receipt` proves the refusal."""

    def __init__(self, code: str, message: str, receipt: Receipt) -> None:
        super().__init__(code, message)
        self.receipt = receipt


class NoProof(VerificationFailed):
    """No replica proves the stored value, or every proof is older than the caller allows. Use a linearizable read."""


class NotSignedYet(BftError):
    """There is no receipt afterwards before the next checkpoint, which did not come in time.  Ask again."""

    exit_code = ExitCode.UNAVAILABLE


class ReceiptGone(BftError):
    """There is no receipt afterwards, because the replicas no longer keep that part of the journal."""


class JournalGap(BftError):
    """No replica that answers keeps the journal from batch `since` on; one keeps it from batch `resume` on.

    An archive may have the batches between, and so may a replica that is down.
    """

    exit_code = ExitCode.GAP

    def __init__(self, since: int, resume: int, failures: str = "") -> None:
        gap = f"no replica gives the batches {since} to {resume - 1} of the journal"
        super().__init__(f"{gap}: {failures}" if failures else gap)
        self.since = since
        self.resume = resume


class ClientClosed(BftError):
    """The client was closed. With `ambiguous` the operation was sent, and may have executed or still execute."""

    def __init__(self, text: str, *, ambiguous: bool = False) -> None:
        super().__init__(text)
        self.ambiguous = ambiguous
        self.executed = "maybe" if ambiguous else "no"


def by_reason(reasons: Mapping[int, str]) -> str:
    """Why replicas did not help, in one line: each reason once, with the replicas concerned."""
    grouped: dict[str, list[int]] = {}
    for replica, reason in sorted(reasons.items()):
        grouped.setdefault(reason, []).append(replica)
    return "; ".join(
        f"replica{'s' * (len(replicas) > 1)} {', '.join(map(str, replicas))}: {reason}"
        for reason, replicas in grouped.items()
    )
