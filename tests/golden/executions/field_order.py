"""A history of calls with a `kw_only` dataclass, whose fields may come in two orders up to version 4."""

from collections.abc import Iterator
from dataclasses import dataclass

from bft.service import Context, Service, operation
from tests.helpers.execution.transcript import Transcript


@dataclass(slots=True, kw_only=True)
class Address:
    floor: int = 0
    town: str


class Courier(Service):
    @operation
    def deliver(self, ctx: Context, to: Address) -> Address:
        return to


_ADDRESSES = {
    "the required field first": b'{"town":"a","floor":1}',
    "the required field alone": b'{"town":"a"}',
    "the declared order": b'{"floor":1,"town":"a"}',
    "the declared order, with an escape": b'{"floor":1,"town":"\\n"}',
}


def lines(version: int) -> Iterator[str]:
    script = Transcript(Courier(), version)
    script.step("a session opens", script.register("ada"))
    for title, address in _ADDRESSES.items():
        script.send(title, b'["deliver",{"to":%s}]' % address)
    return iter(script.lines)
