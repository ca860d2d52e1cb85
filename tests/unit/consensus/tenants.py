"""Several tenants with open sessions, and a service that lets the client choose the cost of a request."""

from typing import Any

from bft.consensus.events import ClientRequest
from bft.kv import encode_lease_keep_alive
from bft.protocol.messages import Authenticated, Proposal, Request, RequestKind
from bft.service import Context, StateMachine
from bft.sim.signatures.symbolic import symbolic_name
from tests.helpers.consensus.requests import SESSION, operation, register
from tests.helpers.consensus.stage import Stage, sent

TENANT_COUNT = 12
EXPENSIVE = 400_000  # a result of this many bytes makes the tenant's later requests count as large


class Inflater(StateMachine):
    """A service that reads the size of its result from the first four bytes of the operation."""

    def apply(self, ctx: Context, operation: bytes) -> bytes:
        return bytes(int.from_bytes(operation[:4], "big"))


def key_of(tenant: int) -> bytes:
    return bytes([tenant]) * 32


def request_of(tenant: int, number: int, *, size: int = 4, result: int = 0) -> Authenticated[Request]:
    """Return a request in the tenant's session. Tenants from `TENANT_COUNT` up have made-up keys and no session."""
    command = result.to_bytes(4, "big").ljust(size, b"\0")
    return operation(number, command, client=key_of(tenant), session=SESSION + tenant)


def renewal_of(tenant: int, number: int) -> Authenticated[Request]:
    return operation(number, encode_lease_keep_alive(1), client=key_of(tenant), session=SESSION + tenant)


def no_op_of(tenant: int, number: int, operations: tuple[bytes]) -> Authenticated[Request]:
    return operation(number, *operations, client=key_of(tenant), session=SESSION + tenant, kind=RequestKind.NO_OP)


def with_tenants(me: int, *, tenants: int = TENANT_COUNT, **overrides: Any) -> Stage:
    """Return replica ``me`` of 4 in view 0, after a first batch has opened a session for each tenant."""
    stage = Stage(n=4, me=me, checkpoint_interval=1024, service=Inflater(), **overrides)
    registrations = [register(client=key_of(tenant)) for tenant in range(tenants)]
    if me:
        stage.order(1, *registrations)
    else:
        commit(stage, ask(stage, *registrations))
    assert stage.executor.session_count == tenants
    return stage


def ask(stage: Stage, *requests: Authenticated[Request]) -> list[Any]:
    """Deliver the requests in a single round, each on its client's connection, and return the effects."""
    events = [ClientRequest(request, symbolic_name(request.message.client)) for request in requests]
    happened = [effect for event in events for effect in stage.replica.absorb(event, stage.now)]
    happened += stage.replica.settle(stage.now)
    stage.effects += happened
    return happened


def commit(primary: Stage, happened: list[Any]) -> list[Any]:
    """Let the backups vote for the proposals in ``happened``, and return the effects."""
    headers = [proposal.header.message for proposal in sent(happened, Proposal)]
    return [effect for header in headers for effect in primary._vote(header.seq, header.digest, header.view)]


def proposed(happened: list[Any]) -> list[Authenticated[Request]]:
    return [request for proposal in sent(happened, Proposal) for request in proposal.batch.requests]
