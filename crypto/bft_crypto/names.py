"""The names of members and of their clients.

A client's name begins with the member whose CA certified the client: `north/alice`.  In the cluster of a single
organisation that member is `OWNER`, whose clients have no prefix: `alice`.
"""

import re
from typing import Final

OWNER: Final = "owner"
NAME_LENGTH_MAX: Final = 64  # with the prefix; the most that a certificate's common name holds

_NAME: Final = re.compile(r"[A-Za-z0-9._-]{1,64}")
# Without capitals: OpenSSL compares the names of CAs without regard to case, and so do people.
_MEMBER: Final = re.compile(r"[a-z][a-z0-9-]{0,31}")


def is_name(text: str) -> bool:
    """Whether `text` can name a cluster, or a client of a member: 1 to 64 of A-Z a-z 0-9 . _ -, no path component."""
    return _NAME.fullmatch(text) is not None and text not in {".", ".."}


def is_member_name(text: str) -> bool:
    """Whether `text` can name a member: 1 to 32 of a-z 0-9 -, beginning with a letter."""
    return _MEMBER.fullmatch(text) is not None


def prefix_of(member: str) -> str:
    """The beginning of the name of each of the member's clients."""
    return "" if member == OWNER else f"{member}/"


def member_of(name: str) -> str:
    """The member whose CA certifies the client's name."""
    member, slash, _ = name.partition("/")
    return member if slash else OWNER


def tenant_of(name: str) -> str:
    """The tenant that has the limits and the fair share: `north/` for `north/alice`, and `alice` for `alice`.

    A member issues names without asking anybody, so a share for each name would give a member any number of shares.
    """
    member, slash, _ = name.partition("/")
    return member + slash
