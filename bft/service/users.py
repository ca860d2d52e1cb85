"""A call that a client makes for a person: `["bid",{...},"alice"]`, from version 2 of execution on.

The name is part of the operation, so the client's signature, the receipt and the journal all cover it.  It is a name
within the client's member, and the service sees it only with that member's name in front.
"""

import re
from typing import Final

from bft.rules.refusals import TypedRefusal

ACT_FOR_USERS: Final = "act-for-users"  #: the role that a client needs in order to name a user
USER: Final = re.compile(r"[!#-\[\]-~]{1,255}")  # printable ASCII that JSON does not escape, as OpenID Connect's `sub`


def for_user(call: bytes, user: str | None) -> bytes:
    """Return the call with the user's name, if there is one.  Raises ApplicationError."""
    if user is None:
        return call
    if not USER.fullmatch(user):
        raise TypedRefusal.USER_MALFORMED.error()
    return b'%s,"%s"]' % (call[:-1], user.encode())


def split_user(call: bytes) -> tuple[bytes, str]:
    """The inverse of `for_user`, for any bytes that end with a quote and a bracket.  Raises ApplicationError."""
    plain, separator, name = call[:-2].rpartition(b'},"')
    user = name.decode(errors="replace")
    if not (separator and USER.fullmatch(user)):
        raise TypedRefusal.USER_MALFORMED.error()
    return plain + b"}]", user
