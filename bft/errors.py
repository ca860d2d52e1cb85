"""Errors, and the exit codes that report them to scripts.

There are four kinds, which are never mixed.  A peer's fault (`InvalidMessage` here, `Rejection` in the core) is counted
and never reaches a user.  A user's mistake is a `BftError`.  A failure of the machine is a `BftError` too, with a
separate exit code.  A bug in the product raises through `bft.invariants` and stops the replica.

An unexpected exception while a connection is opened or a frame is read counts as the peer's fault (`rejection_reason`).
"""

import errno
from collections.abc import Mapping
from enum import IntEnum, unique
from typing import Any, Final, Literal, Self, TypeAlias

Executed: TypeAlias = Literal["no", "maybe", "yes"]


@unique
class ExitCode(IntEnum):
    """Exit codes of every command of this project."""

    OK = 0
    FAILED = 1  # the operation was executed and failed
    USAGE = 2  # the command line makes no sense
    CONFIGURATION = 3  # a configuration file or variable is wrong
    ENVIRONMENT = 4  # port in use, file missing, no permission
    STORAGE = 5  # the disk failed or is full; a replica stops rather than break a promise
    DATA_DIRECTORY = 6  # a data directory is damaged, or belongs to another replica or cluster
    UNAVAILABLE = 7  # too few replicas answered
    VERIFICATION = 8  # a receipt, a proof or a piece of evidence does not hold
    DIVERGED = 9  # a replica computes another state than the quorum does, also after a repair
    OUTDATED = 10  # a replica does not know the execution version that the cluster has agreed on: upgrade the replica
    REMOVED = 11  # a replica is no longer a member of the cluster
    SERVICE = 12  # the service's code stopped a replica, or gave other results in a replay
    GAP = 13  # an archive holds, but lacks some batches of the journal


class InvalidMessage(Exception):
    """A peer or client sent an unacceptable message; `args[0]` says why, in one line.

    Close the sender's connection: a correct peer of this version never sends such bytes.
    """


def rejection_reason(error: Exception) -> str:
    """One line for any exception that a peer's input caused.

    Opening a connection and reading a frame change no replicated state, so the replica can safely go on without the
    connection.  Otherwise one input that a library does not expect would stop every replica.
    """
    return str(error) if isinstance(error, InvalidMessage) else f"unexpected {error!r:.200}"


class BftError(Exception):
    """Base of everything that the SDK and the command line raise on purpose; the text is one line for a person."""

    exit_code: ExitCode = ExitCode.FAILED  #: of the `bft` command
    #: Whether the operation that raised the error took effect: "no", and it never will; "yes", so do not repeat it; or
    #: "maybe", now or later but at most once.  A refusal is "no", because its writes are rolled back.
    executed: Executed = "no"

    @classmethod
    def of_file(cls, path: object, error: OSError) -> Self:
        """The error for `error`, about the file that it names or otherwise about `path`."""
        return cls(f"{error.filename or path}: {error.strerror}")

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle without calling the constructor, which does not take `args`: worker processes raise such errors."""
        return _unpickled, (type(self), self.args), self.__dict__


def _unpickled(kind: type[BftError], args: tuple[Any, ...]) -> BftError:
    error = kind.__new__(kind)
    error.args = args
    return error


class InvalidArgument(BftError):
    """The caller passed an invalid argument; the text names a valid alternative."""

    exit_code = ExitCode.USAGE


class ConfigurationError(BftError):
    """A setting is unknown, missing or invalid; the text names the setting and the remedy."""

    exit_code = ExitCode.CONFIGURATION


class EnvironmentFailure(BftError):
    """The machine refuses: a port in use, a missing file, no permission."""

    exit_code = ExitCode.ENVIRONMENT


_REMEDIES: Final[Mapping[int | None, str]] = {
    errno.ENOSPC: "free disk space",
    errno.EDQUOT: "free disk space, or raise the quota",
    errno.EMFILE: "allow it more open files (`ulimit -n`, LimitNOFILE)",
    errno.ENFILE: "the system has too many open files: stop the processes that hold them",
    errno.EACCES: "let its user read and write there",
    errno.EPERM: "let its user read and write there",
    errno.EROFS: "mount the file system for writing",
}


class StorageFailure(BftError):
    """A write or fsync failed: promised data may not be on disk, so the replica stops and never retries."""

    exit_code = ExitCode.STORAGE

    @classmethod
    def of_file(cls, path: object, error: OSError) -> Self:
        """The error for `error`, with a remedy: the disk is not always the cause."""
        remedy = _REMEDIES.get(error.errno, "check the disk")
        return cls(f"{error.filename or path}: {error.strerror}: the replica stops; {remedy}, then start it again")


class DataDirectoryError(BftError):
    """A data directory is damaged beyond a torn tail, or was written by another replica, cluster or version."""

    exit_code = ExitCode.DATA_DIRECTORY


class ForeignDataError(DataDirectoryError):
    """A data directory is sound, but of another replica, cluster or version: no file may be thrown away."""


class DivergedError(BftError):
    """The replica's state differs from the certified state, and a repair does not help."""

    exit_code = ExitCode.DIVERGED


class ServiceError(BftError):
    """The service's code stopped the replica, or would change what the replica has acknowledged."""

    exit_code = ExitCode.SERVICE


class Outdated(BftError):
    """The replica's code does not know the cluster's execution version; newer code resumes at the same point."""

    exit_code = ExitCode.OUTDATED


class Removed(BftError):
    """The replica was replaced or removed while the cluster worked."""

    exit_code = ExitCode.REMOVED


class NoQuorum(BftError):
    """Too few replicas (`replies`) could be reached; the operation was not sent and did not execute."""

    exit_code = ExitCode.UNAVAILABLE

    def __init__(self, text: str, *, replies: int = 0) -> None:
        super().__init__(text)
        self.replies = replies


class Timeout(BftError, TimeoutError):
    """No result in time; also a builtin TimeoutError, and therefore an OSError.

    With `ambiguous` the operation was sent, and may have executed or may execute later, at most once.  Otherwise it
    did not execute and never will.
    """

    exit_code = ExitCode.UNAVAILABLE

    def __init__(self, text: str, *, ambiguous: bool) -> None:
        super().__init__(text)
        self.ambiguous = ambiguous
        self.executed = "maybe" if ambiguous else "no"


class Overloaded(BftError):
    """The client, or more replicas than can be faulty, had no capacity: the operation did not execute.

    Trying again is of no use for the next `retry_after` seconds.
    """

    exit_code = ExitCode.UNAVAILABLE

    def __init__(self, text: str, *, retry_after: float = 1.0) -> None:
        super().__init__(text)
        self.retry_after = retry_after


class ApplicationError(BftError):
    """The service refused the operation, and its writes are rolled back.

    A service raises the error, and clients and `bft.testing.ServiceHarness` raise it again.  `code` is 1..32
    printable ASCII characters.  A replica cuts `message` after 256 characters.
    """

    _bft_refusal: Any = None  # the kind, the fields and the text, if `bft.rules.refusals` made the error

    def __init__(self, code: str, message: str = "") -> None:
        super().__init__(message or code)
        self.code: Final = code
        self.message: Final = message


class UnreadableResult(BftError):
    """The operation was executed, but its result does not fit the client's class.  Do not repeat the call.

    `value` is the result as the replicas sent it, in JSON.
    """

    executed = "yes"

    def __init__(self, name: str, value: bytes, cause: Exception) -> None:
        super().__init__(
            f"{name} was executed, but this client's class cannot read its result ({cause}): upgrade the client"
        )
        self.value = value


class Compacted(BftError):
    """The history no longer reaches back that far: all events are known only from `revision` on.

    Read the current state, and watch from the revision of that read.
    """

    def __init__(self, revision: int) -> None:
        super().__init__(
            f"the history was compacted: it begins with revision {revision}; read again and resume from there"
        )
        self.revision = revision


class SessionLost(BftError):
    """The replicas evicted the session: whether operations in flight executed can no longer be known.

    The client opens a new session automatically; only the caller can decide whether to submit the operations again.
    """

    ambiguous = True  #: the operations in flight may have executed
    executed = "maybe"


class VerificationFailed(BftError):
    """A receipt, a proof or a piece of evidence failed verification."""

    exit_code = ExitCode.VERIFICATION


class RolledBack(BftError):
    """A quorum of replicas is behind a batch that this client or archive has seen, so acknowledged writes are lost.

    That happens if the replicas' disks were put back from a snapshot.  A client then refuses every call.  With
    `ambiguous` the operation was sent, and may have executed on the older state.
    """

    exit_code = ExitCode.VERIFICATION

    def __init__(self, *, seen: int, found: int, ambiguous: bool = False) -> None:
        super().__init__(
            f"the cluster was rolled back: it had reached batch {seen}, and is now at batch {found}, so acknowledged "
            "writes are lost; stop the replicas, and make a new cluster with `bft restore` from the latest backups "
            "and archive"
        )
        self.seen = seen
        self.found = found
        self.ambiguous = ambiguous
        self.executed = "maybe" if ambiguous else "no"


class OtherFormat(VerificationFailed):
    """A proof or a backup has a format version that this code does not read: no verdict on the content."""

    def __init__(self, origin: object, found: int, readable: int) -> None:
        advice = "install a newer bft" if found > readable else "use the bft that wrote the file"
        super().__init__(f"{origin} has format version {found}, and this bft reads {readable}: {advice}")
