"""How a command gives an administrator's order: at once, or below `bft propose` as a proposal; and how one is shown."""

import asyncio
import re
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final, NoReturn

import click

from bft.errors import BftError, ExitCode
from bft.ops.escaping import plain

if TYPE_CHECKING:
    from bft.client import Client
    from bft.client.admin import Admin
    from bft.core.administrators import Administrators
    from bft.core.messages import RequestKind
    from bft.core.proposals import Proposal

_VALID_NS: Final = "bft.cli.deciding.valid_ns"  # in the context of a command below `bft propose`
_ID_LENGTH: Final = 12
_POLL_S: Final = 1.0
ORDER_VALID_NS: Final = 600 * 10**9  # afterwards an order that seemed to have failed is void
_SECOND_NS: Final = 10**9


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


async def carry_out(
    client: "Client",
    kind: "RequestKind",
    sign: "Callable[[int], bytes]",
    directly: "Callable[[bytes], Awaitable[object]]",
    *,
    same: int | None = None,
) -> None:
    """Have an order carried out: at once or, where several administrators decide, when enough have approved it.

    `sign` makes the order, which is void after a time in ns since 1970.  The cluster itself says who decides: that may
    have changed since cluster.toml was made.  `same`: see `when_approved`.
    """
    from bft.core.proposals import VALID_NS_MAX
    from bft.errors import ApplicationError

    try:
        await directly(sign(time.time_ns() + ORDER_VALID_NS))
    except ApplicationError as error:
        if error.code != "needs_approval":
            raise
        await when_approved(client, kind, sign(time.time_ns() + VALID_NS_MAX), same=same)


async def when_approved(client: "Client", kind: "RequestKind", order: bytes, *, same: int | None = None) -> None:
    """Propose an order and wait until it is carried out, for a command that goes on after that.

    An open proposal is taken up again if its first `same` bytes, by default all, are those of the order.

    Raises BftError if the proposal comes to nothing.
    """
    from bft.client.admin import Admin
    from bft.core.proposals import VALID_NS_MAX, decode_proposals, encode_decision
    from bft.statemachine.results import Error, decode_result

    admin = Admin(client)
    time_ns, deciding, found = decode_proposals(await admin.decide(encode_decision("show")))
    waiting = [each for each in found if each.is_open(time_ns) and each.kind is kind]
    proposal = next((each for each in waiting if each.order[:same] == order[:same]), None)
    if proposal is None:
        decision = encode_decision("propose", int(kind), order, VALID_NS_MAX)
        _, _, (proposal,) = decode_proposals(await admin.decide(decision))
    show(proposal, time_ns, deciding)
    click.echo(f"waiting until others approve it: bft approve {identifier(proposal)}", err=True)
    while proposal.is_open(time_ns):
        await asyncio.sleep(_POLL_S)
        time_ns, deciding, found = decode_proposals(await admin.decide(encode_decision("show")))
        proposal = next((each for each in found if each.digest == proposal.digest), proposal)
    if not proposal.outcome or isinstance(decode_result(proposal.outcome), Error):
        raise BftError(f"proposal {identifier(proposal)} came to nothing: {state(proposal, time_ns, deciding)}")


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
    from bft.statemachine.results import Error, decode_result

    time_ns, deciding, (proposal,) = decode_proposals(ask(where, lambda admin: admin.decide(decision)))
    show(proposal, time_ns, deciding)
    is_refused = len(proposal.approvals) >= deciding.threshold and isinstance(decode_result(proposal.outcome), Error)
    return ExitCode.FAILED if is_refused else ExitCode.OK


def identifier(proposal: "Proposal") -> str:
    """The beginning of its digest, by which people name it."""
    return proposal.digest.hex()[:_ID_LENGTH]


def what(proposal: "Proposal") -> str:
    """The order in words.  A hostile administrator may have proposed any bytes."""
    from bft.ops.descriptions import in_words

    try:
        return plain(in_words(proposal.kind, proposal.order))
    except Exception:  # noqa: BLE001 (whatever a decoder makes of them)
        return "an order that this version of bft cannot read: do not approve it"


def brief(proposal: "Proposal") -> str:
    """As `what`, with the beginnings of keys, for a table."""
    return re.sub(r"\b([0-9a-f]{12})[0-9a-f]{52}\b", r"\1", what(proposal))


def changes(proposal: "Proposal", now: "Administrators") -> list[str]:
    """What an order does to those who decide and to clients that are in, so that no key hides in a long list."""
    from bft.core.messages import RequestKind
    from bft.statemachine.api import ApplicationError

    if proposal.kind is not RequestKind.ADMISSION:
        return []
    try:
        after = now.changed(proposal.order)
    except ApplicationError:
        return []
    found = [f"it takes {after.threshold} and not {now.threshold}"] if after.threshold != now.threshold else []
    found += [f"{name} decides no more" for name in now.deciding if name not in after.deciding]
    found += [f"{name} is new" for name in after.deciding if name not in now.deciding]
    found += [f"{name} has another key" for name, key in after.deciding.items() if now.deciding.get(name, key) != key]
    found += [
        f"{name} has another key, and the present one is shut out"
        for name, client in after.admitted.items()
        if now.admitted.get(name, client).key != client.key
    ]
    return found


def exactly(proposal: "Proposal") -> str:
    """The whole order, of which `what` may shorten long keys."""
    from bft.core.messages import RequestKind
    from bft.messagepack import unpack

    kind = proposal.kind.name.lower()
    if proposal.kind in (RequestKind.RIGHTS, RequestKind.ADMISSION):
        with suppress(ValueError, TypeError):
            return plain(f"{kind} {' '.join(map(_word, unpack(proposal.order)))}")
    return f"{kind} {proposal.order.hex()}"


def _word(value: object) -> str:
    return value.hex() if isinstance(value, bytes) and not value.isascii() else repr(value)


def state(proposal: "Proposal", time_ns: int, deciding: "Administrators") -> str:
    """What has become of it, or what it waits for."""
    from bft.statemachine.results import Error, decode_result

    if proposal.outcome:
        outcome = decode_result(proposal.outcome)
        return plain(f"{outcome.code}: {outcome.message}") if isinstance(outcome, Error) else "carried out"
    if not proposal.is_open(time_ns):
        return "not approved in time"
    missing = deciding.threshold - len(proposal.approvals)
    return f"needs {missing} more, within {_duration(proposal.until_ns - time_ns)}"


def show(proposal: "Proposal", time_ns: int, deciding: "Administrators") -> None:
    """Print all that an approval is for."""
    from bft.core.messages import RequestKind

    click.echo(f"proposal {identifier(proposal)} of {proposal.proposer}")
    click.echo(f"  what:      {what(proposal)}")
    if proposal.kind is not RequestKind.ADMISSION:  # of which `what` says all
        click.echo(f"  exactly:   {exactly(proposal)}")
    if proposal.is_open(time_ns):
        for change in changes(proposal, deciding):
            click.echo(f"  changes:   {change}")
    click.echo(f"  approved:  {', '.join(proposal.approvals)}")
    click.echo(f"  state:     {state(proposal, time_ns, deciding)}")


def hint_at_threshold(threshold: int, administrators: int) -> None:
    """Point out that one lost key would end all changes."""
    if threshold == administrators > 1:
        click.echo("all of them are needed, so one lost key would end all changes: a lower --threshold is safer")


def _duration(ns: int) -> str:
    hours = ns // (3600 * _SECOND_NS)
    return (
        f"{hours // 24} days" if hours >= 48 else f"{hours} hours" if hours >= 2 else f"{ns // (60 * _SECOND_NS)} min"
    )
