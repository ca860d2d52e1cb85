"""A history of `KeyDirectory`, whose code is part of its users' services."""

from collections.abc import Iterator

from bft.protocol.contract.canonical import dumps_in_order
from bft.protocol.contract.users import for_user
from bft.protocol.values.declarations import declarations_of
from bft.service import ACT_FOR_USERS, KeyDirectory
from tests.helpers.execution.transcript import Transcript


class Plain(KeyDirectory):
    pass


class Later(KeyDirectory):
    version = 2
    key_role = "notary"
    keys_since = 2


_POLICY = (
    ("access-control",),
    *[("role", role) for role in (Plain.key_role, ACT_FOR_USERS)],
    *[("grant", name, Plain.key_role) for name in ("ada", "north/admin")],
    ("grant", "ada", ACT_FOR_USERS),
)


def lines(version: int) -> Iterator[str]:
    script = Transcript(Plain(), version)
    first = Plain.set_key.encode(b"1" * 32)
    second = Plain.set_key.encode(b"2" * 32)
    script.step("sessions open", *map(script.register, ("admin", "north/admin", "ada", "eve")))
    script.send("without access control", first)
    script.step("the policy", *script.policy(*_POLICY))
    script.send("a key is published and replaced", first, second)
    script.send("another member's key", first, by="north/admin")
    script.send("without the role", first, by="eve")
    script.send("for a user", for_user(first, "alice"))
    script.send("a short key", b'["set_key",{"key":"AAAA"}]')
    script.send(f"the {Plain.keys.name}", *map(Plain.key.encode, ("owner", "north", "south")), by="eve", is_query=True)
    script.note("declarations", dumps_in_order(declarations_of(Plain, 1)))
    for each in (1, Later.keys_since):
        script.note(f"added later, in version {each}", dumps_in_order(declarations_of(Later, each)))
    return iter(script.lines)
