"""A history of the built-in queries about tables."""

from collections.abc import Iterator

from bft.kv.service import KeyValue
from bft.testing.harness import set_version
from tests.helpers.execution.transcript import Transcript
from tests.helpers.services.yard import POLICY, Yard

_LIST = b'["$tables.list",{}]'
_ODDITIES = b'["$tables.page",{"table":"oddities"}]'
_QUERIES = (
    _LIST,
    _ODDITIES,
    b'["$tables.list",{},"alice"]',
    b'["$tables.list",{},"alice",["analyst"]]',
    b'["$tables.get",{"table":"crates","key":["north","1"]}]',
    b'["$tables.get",{"table":"crates","key":["north",3]}]',
    b'["$tables.get",{"table":"crates","key":["north"]}]',
    b'["$tables.page",{"table":"barrels"}]',
    b'["$tables.page",{"table":"crates","leading":["north"],"limit":1,"reverse":true}]',
    b'["$tables.page",{"table":"crates","start":"north"}]',
    b'["$tables.page",{"table":"crates","index":"by_label"}]',
    b'["$tables.page",{"table":"crates","index":"by_due","start":"2026-03-05"}]',
    b'["$tables.page",{"table":"crates","index":"by_due","leading":["soon"]}]',
)


def lines(version: int) -> Iterator[str]:
    script = Transcript(Yard(), version)
    script.step("sessions open", *map(script.register, ("admin", "north/admin", "ada", "bob", "eve")))
    script.step("the policy", *script.policy(*POLICY))
    script.send("crates arrive", Yard.stock.encode("north", 5))
    script.send("a query is sent as a call", _LIST)
    for client in ("bob", "eve"):
        script.send(f"{client} reads", _ODDITIES, by=client, is_query=True)
    for edition in (1, 2):
        set_version(script.state, edition)
        for each in _QUERIES:
            script.send(each.decode(), each, is_query=True)
    store = Transcript(KeyValue(), version)
    store.step("a session opens", store.register("ada"))
    store.send("the key-value store", _LIST, is_query=True)
    return iter([*script.lines, *store.lines])
