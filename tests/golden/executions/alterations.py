"""A history of a service that renames things, adds decimal places and changes roles."""

from collections.abc import Iterator

from bft.protocol.contract.canonical import DECLARATIONS, DESCRIBE
from bft.testing.harness import set_version
from tests.golden.executions.altered.till import Till
from tests.helpers.execution.transcript import Transcript

_POLICY = (("access-control",), ("role", "cashier"), ("read-table", "cashier", "sold"), ("grant", "ada", "cashier"))
_PRICES = (b"1.25", b"1.2345", b"1.250", b"9" * 36 + b".99", b"9" * 37 + b".0000")
_QUERIES = (
    b'["look",{"item":"1.25"}]',
    b'["look",{"item":"missing"}]',
    b'["sale",{"item":"1.25"}]',
    b'["$tables.list",{}]',
    b'["$tables.get",{"table":"sales","key":["1.25"]}]',
    b'["$tables.page",{"table":"sold","limit":1}]',
)


def lines(version: int) -> Iterator[str]:
    script = Transcript(Till(), version)
    script.step("sessions open", *map(script.register, ("admin", "north/admin", "ada", "eve")))
    script.step("the policy", *script.policy(*_POLICY))
    sales = [b'["take",{"name":"%s","price":"%s"}]' % (price, price) for price in _PRICES]
    for edition in (1, 2):
        set_version(script.state, edition)
        for call in sales:
            script.send(f"a sale in version {edition}", call)
        script.send("a call with a key", b'["thank",{"id":"a","price":"0.50"}]')
        for call in (*_QUERIES, DECLARATIONS):
            script.send("a query", call, is_query=True)
        script.send("without the role", sales[0], _QUERIES[0], by="eve")
        script.send("the description", DESCRIBE, is_query=True)
    return iter(script.lines)
