"""Bring an executor to the end of its epoch."""

from bft.governance.pending_commands import CommandKind
from bft.kv import encode_put
from bft.protocol.messages import (
    Authenticated,
    Request,
    RequestKind,
)
from bft.sim.signatures.symbolic import symbolic_change
from tests.helpers.consensus.requests import operation
from tests.helpers.consensus.stage import Stage
from tests.helpers.consensus.symbolic_proposals import symbolic_proposal

EARLIER_NS = Stage(n=4, me=1).now.wall_ns - 1000
CHANGE = symbolic_change()


def change(number: int = 1, command: bytes = CHANGE) -> Authenticated[Request]:
    return operation(
        number, symbolic_proposal(CommandKind.MEMBERS, command, since_ns=EARLIER_NS + number), kind=RequestKind.PROPOSAL
    )


def put(number: int) -> Authenticated[Request]:
    return operation(number, encode_put(b"key", b"%d" % number))


def over(stage: Stage) -> Stage:
    """Execute up to the last batch of the epoch."""
    stage.order(2, put(1), change(2))
    stage.order(3, put(3))
    stage.order(4, put(4))
    return stage
