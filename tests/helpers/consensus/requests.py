"""Helpers that build signed client requests and extract their outcomes."""

from typing import Any

from bft.consensus.effects import SendReply
from bft.protocol.messages import Authenticated, ClientKey, Outcome, Reply, Request, RequestKind
from bft.sim.signatures.symbolic import ClientSigner, Registry, symbolic_certificate
from tests.helpers.consensus.stage import CLIENT

SESSION = 1 << 16  # the session opened by the first request of batch 1


def register(nonce: int = 1, *, client: ClientKey = CLIENT, session: int = 0) -> Authenticated[Request]:
    """Return a request that opens a session. Replicas ignore the value of ``session``."""
    return operation(nonce, symbolic_certificate(client), kind=RequestKind.REGISTER, client=client, session=session)


def operation(
    number: int,
    *operations: bytes,
    kind: RequestKind = RequestKind.APPLICATION,
    client: ClientKey = CLIENT,
    session: int = SESSION,
    acked: int = 0,
) -> Authenticated[Request]:
    """Return a signed request within a session."""
    request = Request(client, session, number, acked, kind, operations or (b"operation",))
    return ClientSigner(Registry(4), client).sign(request)


def outcomes(happened: list[Any]) -> list[Outcome]:
    """Return the outcomes that the replica sent to clients."""
    return [e.reply.outcome for e in happened if isinstance(e, SendReply) and isinstance(e.reply, Reply)]
