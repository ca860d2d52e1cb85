"""A history of upgrades in a cluster that binds no release, as is the case with the key-value store."""

from collections.abc import Iterator

from bft.governance.pending_commands import CommandKind, PendingCommand
from bft.protocol.contract.results import Ok, decode_result
from bft.service import Context, StateMachine
from tests.helpers.execution.transcript import Transcript


class Teller(StateMachine):
    version = 2

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        return b"%d" % ctx.version


def lines(version: int) -> Iterator[str]:
    script = Transcript(Teller(), version)
    script.step("sessions open", *map(script.register, ("admin", "north/admin", "ada")))
    upgrade = b"%d.2" % version
    first = script.agreed(CommandKind.UPGRADE, upgrade)
    second = script.agreed(CommandKind.UPGRADE, upgrade + b" " + b"a" * 40)
    script.step("two upgrades in one batch", *first, *second)
    decided = decode_result(script.outcomes[-1].results[0])
    assert isinstance(decided, Ok)
    script.note("the second upgrade", PendingCommand.decode(decided.value).outcome)
    script.send("the next batch has the new version", b"")
    return iter(script.lines)
