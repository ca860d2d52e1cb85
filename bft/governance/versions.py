"""The versions of execution: the rules that turn the agreed operations into results and state.

All replicas have to execute by the same rules, but new code reaches the replicas at different times.  So the versions
in force are a part of the replicated state.  New code executes as the old code did until an admin command switches all
replicas at the same position of the total order.

There are two numbers, written as in "1.2".  The first counts the changes of bft, the second the changes of the service,
as the service's author declares in `StateMachine.version`.
"""

import re
from typing import Final, NamedTuple, Self

from bft.rules.limits import CODE_DIGITS

_TEXT: Final = re.compile(r"([1-9][0-9]{0,8})\.([1-9][0-9]{0,8})", re.ASCII)


class Versions(NamedTuple):
    """Versions that are in force, or that some code knows."""

    bft: int
    service: int

    def __str__(self) -> str:
        return f"{self.bft}.{self.service}"

    @classmethod
    def parse(cls, text: str) -> Self:
        """Parse the text that `str` gives.  Raises ValueError."""
        match = _TEXT.fullmatch(text)
        if match is None:
            raise ValueError(f'{text!r} is not two versions, such as "1.2"')
        return cls(*map(int, match.groups()))

    def includes(self, others: "Versions") -> bool:
        """Whether code that knows these versions, and all earlier versions, knows `others` too."""
        return self.bft >= others.bft and self.service >= others.service

    def is_next_after(self, others: "Versions") -> bool:
        """Whether the versions are a step from `others`: either number, or both, higher by 1."""
        return self != others and self.bft - others.bft in (0, 1) and self.service - others.service in (0, 1)


FIRST: Final = Versions(1, 1)


class UpgradeCommand(NamedTuple):
    """What the members approve: versions, and the code that executes them.  Encoded as "1.2" or "1.2 DIGEST"."""

    versions: Versions
    code: str = ""  # the digest of the service's code; empty for the built-in service

    def encode(self) -> bytes:
        return f"{self.versions} {self.code}".rstrip().encode()

    @classmethod
    def decode(cls, command: bytes) -> Self:
        """Raises ValueError."""
        versions, blank, code = command.decode("ascii").partition(" ")
        if blank and not is_code_digest(code):
            raise ValueError("the digest of the code is malformed")
        return cls(Versions.parse(versions), code)


def is_code_digest(text: str) -> bool:
    """Whether the text has the form of a digest of a service's code."""
    return re.fullmatch(f"[0-9a-f]{{{CODE_DIGITS}}}", text) is not None


class UnknownVersion(Exception):
    """The replicas have agreed on versions that this code does not know, so the replica must not execute more."""

    def __init__(self, agreed: Versions, known: Versions) -> None:
        super().__init__(agreed, known)
        self.agreed: Final = agreed
        self.known: Final = known
