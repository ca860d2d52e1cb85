"""The versions of execution: the rules that turn the agreed operations into results and state.

All replicas must execute under the same rules, but new code reaches them at different times.  The versions in force
are therefore part of the replicated state.  New code behaves like the old code until an admin command switches all
replicas at the same position in the total order.

There are two numbers, written like "1.2".  The first counts changes to bft, and the second counts changes to the
service, as declared by its author in `StateMachine.version`.
"""

import re
from typing import Final, NamedTuple, Self

from bft.errors import Outdated
from bft.protocol.rules.limits import CODE_DIGITS
from bft.protocol.rules.versions import OLDEST

_TEXT: Final = re.compile(r"([1-9][0-9]{0,8})\.([1-9][0-9]{0,8})", re.ASCII)


class Versions(NamedTuple):
    """A pair of bft and service versions: either those in force, or the newest that some code supports."""

    bft: int
    service: int

    def __str__(self) -> str:
        return f"{self.bft}.{self.service}"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse versions written like "1.2".  Raises ValueError."""
        match = _TEXT.fullmatch(text)
        if match is None:
            raise ValueError(f'invalid versions {text!r}: expected two numbers separated by a dot, such as "1.2"')
        return cls(*map(int, match.groups()))

    @property
    def is_retired(self) -> bool:
        """Whether this code no longer executes under these versions."""
        return self.bft < OLDEST

    def require_not_retired(self, subject: str, remedy: str) -> None:
        """Raise Outdated if these versions are retired.  `remedy` says what to do with the release that has them."""
        if self.is_retired:
            raise Outdated(
                f"{subject} needs version {self.bft} of execution, which is retired; use bft 0.4 first: {remedy}"
            )

    def includes(self, others: Versions) -> bool:
        """Return whether code that supports these versions and all earlier ones also supports `others`."""
        return self.bft >= others.bft and self.service >= others.service

    def is_next_after(self, others: Versions) -> bool:
        """Return whether these versions are one step after `others`, with either or both numbers higher by 1."""
        return self != others and self.bft - others.bft in (0, 1) and self.service - others.service in (0, 1)


#: The versions of a `cluster.toml` that names none: either 0.1 founded the cluster, or it began with a restored state,
#: which has versions of its own.  Neither says which versions are in force today.
FIRST: Final = Versions(1, 1)


class UpgradeCommand(NamedTuple):
    """The admin command that approves new versions and the code that executes them.

    It is encoded as "1.2" or "1.2 DIGEST".
    """

    versions: Versions
    code: str = ""  # the digest of the service's code; empty for the built-in service

    def encode(self) -> bytes:
        return f"{self.versions} {self.code}".rstrip().encode()

    @classmethod
    def decode(cls, command: bytes) -> Self:
        """Decode a command.  Raises ValueError if it is malformed."""
        versions, blank, code = command.decode("ascii").partition(" ")
        if blank and not is_code_digest(code):
            raise ValueError(f"the digest of the code is malformed: expected {CODE_DIGITS} hexadecimal digits")
        return cls(Versions.parse(versions), code)


def is_code_digest(text: str) -> bool:
    """Return whether `text` is a well-formed digest of a service's code."""
    return re.fullmatch(f"[0-9a-f]{{{CODE_DIGITS}}}", text) is not None


class UnknownVersion(Exception):
    """Raised when the cluster has agreed on versions that this code does not know.  The replica must stop executing."""

    def __init__(self, agreed: Versions, known: Versions) -> None:
        super().__init__(agreed, known)
        self.agreed: Final = agreed
        self.known: Final = known
