"""A history of calls that select their user's roles."""

from collections.abc import Iterator

from tests.helpers.execution.transcript import Transcript
from tests.helpers.services.office import POLICY, Office

_SELECTIONS = (b"[]", b'["clerk"]', b'["pay:out","clerk","clerk"]', b'["auditor"]', b'["root"]', b"[7]", b'["a b"]')


def lines(version: int) -> Iterator[str]:
    script = Transcript(Office(), version)
    script.step("sessions open", *map(script.register, ("admin", "north/admin", "ada", "bob", "eve")))
    script.step("the policy", *script.policy(*POLICY))
    for client in ("ada", "bob", "eve"):
        for selection in _SELECTIONS:
            calls = [b'["%s",{},"alice",%s]' % (name, selection) for name in (b"pay", b"plan")]
            script.send(f"{client} selects {selection.decode()}", *calls, by=client)
    script.send("no user", b'["pay",{},["pay:out"]]')
    for _ in range(4):
        script.step("time passes", wait_s=2)
    return iter(script.lines)
