"""The names of members and of their clients.

A client's name is prefixed with the member whose CA certified it, as in `north/alice`. In a cluster run by a single
organisation, that member is `OWNER` and its clients have no prefix, as in `alice`.
"""

import re
from typing import Final

OWNER: Final = "owner"
NAME_LENGTH_MAX: Final = 64  # including the prefix; the maximum length of a certificate's common name

_NAME: Final = re.compile(r"[A-Za-z0-9._-]{1,64}")
# No capitals, because OpenSSL compares CA names case-insensitively, and so do people.
_MEMBER: Final = re.compile(r"[a-z][a-z0-9-]{0,31}")


def is_name(text: str) -> bool:
    """Return whether `text` is a valid name for a cluster or a member's client.

    A name consists of 1 to 64 characters from A-Z a-z 0-9 . _ -, and must not be "." or "..".
    """
    return _NAME.fullmatch(text) is not None and text not in {".", ".."}


def is_member_name(text: str) -> bool:
    """Return whether `text` is a valid member name: 1 to 32 characters from a-z 0-9 -, starting with a letter."""
    return _MEMBER.fullmatch(text) is not None


def prefix_of(member: str) -> str:
    """Return the prefix shared by the names of all of the member's clients."""
    return "" if member == OWNER else f"{member}/"


def member_of(name: str) -> str:
    """Return the member whose CA certifies the given client name."""
    member, slash, _ = name.partition("/")
    return member if slash else OWNER


def tenant_of(name: str) -> str:
    """Return the tenant to which a client's limits and fair share apply: `north/` for `north/alice`, or `alice` itself.

    A member can issue names without anyone's approval, so a share per name would give it any number of shares.
    """
    member, slash, _ = name.partition("/")
    return member + slash
