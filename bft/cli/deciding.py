"""How a command gives an administrator's order: at once, or below `bft propose` as a proposal; and how one is shown."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final, NoReturn

import click

from bft.errors import ExitCode

if TYPE_CHECKING:
    from bft.client.admin import Admin
    from bft.core.messages import RequestKind

_VALID_NS: Final = "bft.cli.deciding.valid_ns"  # in the context of a command below `bft propose`


def propose_orders(context: click.Context, *, valid_ns: int) -> None:
    """Let the command below this context propose what it would order."""
    context.meta[_VALID_NS] = valid_ns


def give(
    where: dict[str, Any], kind: "RequestKind", order: bytes, directly: "Callable[[Admin], Awaitable[bytes]]"
) -> bytes:
    """Have the cluster carry out an order, which `directly` sends, and return its answer.

    Below `bft propose` this proposes the order instead, and ends the command.
    """
    if _VALID_NS in click.get_current_context().meta:
        make_proposal(where, kind, order)
    return ask(where, directly)


def make_proposal(where: dict[str, Any], kind: "RequestKind", order: bytes) -> NoReturn:
    """Propose an order, show the proposal, and end the command."""
    from bft.core.proposals import encode_decision

    context = click.get_current_context()
    context.exit(decided(where, encode_decision("propose", int(kind), order, context.meta[_VALID_NS])))


def ask(where: dict[str, Any], question: "Callable[[Admin], Awaitable[bytes]]") -> bytes:
    """Connect as an administrator, ask, and close."""
    from bft.client import connect
    from bft.client.admin import Admin

    async def asked() -> bytes:
        async with connect(where["cluster"], identity=where["identity"], timeout=where["timeout"]) as client:
            return await question(Admin(client))

    return asyncio.run(asked())


def decided(where: dict[str, Any], decision: bytes) -> ExitCode:
    """Have a request about one proposal ordered, and print what has become of the proposal.

    Returns 1 if the order was approved and then refused.
    """
    from bft.core.proposals import decode_proposals
    from bft.ops.descriptions import summary
    from bft.statemachine.results import Error, decode_result

    time_ns, deciding, (proposal,) = decode_proposals(ask(where, lambda admin: admin.decide(decision)))
    click.echo(summary(proposal, time_ns, deciding))
    is_refused = len(proposal.approvals) >= deciding.threshold and isinstance(decode_result(proposal.outcome), Error)
    return ExitCode.FAILED if is_refused else ExitCode.OK
