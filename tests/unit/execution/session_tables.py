"""Open sessions in a table, and execute their requests."""

from typing import Any

from bft.execution.sessions import Session, Sessions
from bft.governance.ports import CertifiedClient
from bft.protocol.messages import Outcome, ReplyStatus, Request, RequestKind
from bft.protocol.parameters import Parameters
from tests.helpers.consensus.stage import CLIENT

CERTIFIED = CertifiedClient("x", b"the CA's key", 2**158 + 1)


def table(**overrides: Any) -> Sessions:
    return Sessions(Parameters(n=4, **overrides))


def register(nonce: int, client: bytes = CLIENT) -> Request:
    return Request(client, 0, nonce, 0, RequestKind.REGISTER, (b"certificate",))


def opened(
    sessions: Sessions, *, nonce: int = 1, client: bytes = CLIENT, name: str = "", position: int = 1 << 16
) -> Session:
    """Open a session. Unless `name` is given, each key has its own client name."""
    session = sessions.open(
        register(nonce, client), CERTIFIED._replace(name=name or client.hex()), position=position, time_ns=0
    )
    assert session is not None
    return session


def request(session: Session, number: int, acked: int = 0) -> Request:
    return Request(session.client, session.id, number, acked, RequestKind.APPLICATION, (b"operation",))


def execute(sessions: Sessions, session: Session, message: Request, *, position: int, result: bytes = b"r") -> None:
    outcome = Outcome(
        client=message.client,
        session=message.session,
        number=message.number,
        request_digest=bytes(32),
        seq=1,
        status=ReplyStatus.EXECUTED,
        results=(result,),
        name=session.name,
        time_ns=9,
    )
    sessions.record(session, message.number, outcome, acked=message.acked, position=position)
