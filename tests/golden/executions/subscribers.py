"""A history of queries whether a named user may subscribe, which version 3 refuses."""

import struct
from collections.abc import Iterator

from tests.helpers.execution.transcript import Transcript
from tests.helpers.services.office import POLICY
from tests.helpers.services.post import Post

_QUERY = b'["$may_subscribe",'
_USERS = (b'"alice"', b'"alice",["clerk"]', b'"alice",[]', b'"mallory"', b'["clerk"]', b'""', b'"alice",', b'"\xff"')


def lines(version: int) -> Iterator[str]:
    script = Transcript(Post(), version)
    script.step("sessions open", *map(script.register, ("admin", "north/admin", "ada", "eve")))
    script.step("the policy", *script.policy(*POLICY))
    script.send("are users accepted", _QUERY + b'"user"]', by="eve", is_query=True)
    prefix = b"letters/owner%2Falice/"
    query = _QUERY + struct.pack(">QQH256s", 0, 0, len(prefix), prefix)
    for user in _USERS:
        script.send(f"ada names {user!r}", query + user, is_query=True)
    script.send("eve may not act for users", query + b'"alice"', by="eve", is_query=True)
    return iter(script.lines)
