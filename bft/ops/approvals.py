"""Has the cluster apply an admin command: at once, or after enough administrators' approvals."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Final

from bft.client import Client
from bft.client.admin import Admin
from bft.errors import ApplicationError, BftError
from bft.governance.pending_commands import VALID_NS_MAX, decode_proposals, encode_decision
from bft.ops.descriptions import identifier, state, summary
from bft.ops.progress import Report, ignore
from bft.protocol.messages import RequestKind
from bft.service.results import Error, decode_result

COMMAND_VALID_NS: Final = 600 * 10**9  # afterwards a command that seemed to have failed is void
_POLL_S: Final = 1.0


async def submit(
    client: Client,
    kind: RequestKind,
    sign: Callable[[int], bytes],
    directly: Callable[[bytes], Awaitable[object]],
    *,
    same: int | None = None,
    report: Report = ignore,
) -> None:
    """Have an admin command applied: at once or, where several administrators decide, after enough approvals.

    `sign` makes the command, given the expiry in ns since 1970.  The cluster's answer says whether approvals are
    needed, because cluster.toml may be out of date.  `same`: see `_when_approved`.
    """
    try:
        await directly(sign(time.time_ns() + COMMAND_VALID_NS))
    except ApplicationError as error:
        if error.code != "needs_approval":
            raise
        await _when_approved(client, kind, sign(time.time_ns() + VALID_NS_MAX), same=same, report=report)


async def _when_approved(
    client: Client, kind: RequestKind, command: bytes, *, same: int | None, report: Report
) -> None:
    """Propose an admin command and wait until the cluster has applied the command.

    An open proposal is reused if the first `same` bytes, by default all, equal the command's. Raises BftError if the
    proposal expires, is withdrawn or is refused.
    """
    admin = Admin(client)
    time_ns, deciding, found = decode_proposals(await admin.decide(encode_decision("show")))
    waiting = [each for each in found if each.is_open(time_ns) and each.kind is kind]
    proposal = next((each for each in waiting if each.command[:same] == command[:same]), None)
    if proposal is None:
        decision = encode_decision("propose", int(kind), command, VALID_NS_MAX)
        _, _, (proposal,) = decode_proposals(await admin.decide(decision))
    report(summary(proposal, time_ns, deciding))
    report(f"waiting until others approve it: bft approve {identifier(proposal)}")
    while proposal.is_open(time_ns):
        await asyncio.sleep(_POLL_S)
        time_ns, deciding, found = decode_proposals(await admin.decide(encode_decision("show")))
        proposal = next((each for each in found if each.digest == proposal.digest), proposal)
    if not proposal.outcome or isinstance(decode_result(proposal.outcome), Error):
        raise BftError(f"proposal {identifier(proposal)} came to nothing: {state(proposal, time_ns, deciding)}")
