"""FROZEN: calls on behalf of a user, as in `["bid",{...},"alice"]`.  Requires version 2 of execution or later.

The user's name is part of the operation, so it is covered by the client's signature, the receipt and the journal.  The
name is local to the client's member, and the service always sees it prefixed with that member's name.
"""

import re
from typing import Final

from bft.rules.refusals import TypedRefusal

ACT_FOR_USERS: Final = "act-for-users"  #: The role that a client needs in order to call on behalf of a user.
USER: Final = re.compile(r"[!#-\[\]-~]{1,255}")  # printable ASCII that JSON does not escape, like OpenID's `sub` claim


def for_user(call: bytes, user: str | None) -> bytes:
    """Append the user's name to a call, unless `user` is None.  Raises ApplicationError if the name is invalid."""
    if user is None:
        return call
    if not USER.fullmatch(user):
        raise TypedRefusal.USER_MALFORMED.error()
    return b'%s,"%s"]' % (call[:-1], user.encode())


def split_user(call: bytes) -> tuple[bytes, str]:
    """Split a call into the plain call and the user's name, reversing `for_user`.

    `call` may be any bytes that end with a quote and a bracket.  Raises ApplicationError if it is malformed.
    """
    plain, separator, name = call[:-2].rpartition(b'},"')
    user = name.decode(errors="replace")
    if not (separator and USER.fullmatch(user)):
        raise TypedRefusal.USER_MALFORMED.error()
    return plain + b"}]", user
