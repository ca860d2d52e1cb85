"""Look up Byzantine client behaviours by name, for example `parse("flood:count=20,every_ms=50+replay")`.

A Byzantine client has a valid certificate for the cluster, plus any requests that its colluders have overheard.  It
attacks in repeated strikes, each of which is a list of (receiver, request) pairs.  This module does not depend on the
simulator: the caller passes in a context and sends the requests that are returned.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from inspect import signature
from random import Random
from typing import Protocol

from bft import kv
from bft.governance.pending_commands import CommandKind, PendingCommand, decode_decision
from bft.governance.policy import PolicyChange
from bft.protocol.messages import SERVICE_KINDS, Authenticated, ClientKey, ReplicaId, Request, RequestKind, SessionId
from bft.sim.behaviours.base import MS
from bft.sim.members import HOSTILE, HOSTILE_PREFIX, KEYS, TRESPASS, Members
from bft.sim.signatures.symbolic import symbolic_change

__all__ = ["NAMES", "ClientBehaviour", "ClientContext", "parse"]

NUMBER_MAX = 2**64 - 1
_FLOOD = 20  # requests in a strike
_NEW_NAMES = 3  # in a strike
_HUGE = 1 << 18  # bytes; within the gate's limit

type Strike = list[tuple[ReplicaId, Authenticated[Request]]]


class RequestSigner(Protocol):
    """Signs requests with a client's own key."""

    def sign(self, request: Request) -> Authenticated[Request]: ...


@dataclass(frozen=True, slots=True)
class ClientContext:
    """The information and capabilities available to a Byzantine client."""

    key: ClientKey
    certificate: bytes
    revocations: bytes  # a list that the CA signed, the latest or an older one
    n: int
    signer: RequestSigner
    forge: Callable[[Request], Authenticated[Request]]  # attaches an invalid signature
    random: Random
    time_ns: int  # the client's wall clock
    session: SessionId  # 0: no session yet
    number: int  # the client has used every lower number
    heard: Sequence[Authenticated[Request]]  # requests of other clients, leaked by colluding replicas
    members: Members  # an attacker can sign only as `HOSTILE`
    register_new_name: Callable[[], Authenticated[Request]]  # with a new key and certificate of the client's member

    @property
    def f(self) -> int:
        return (self.n - 1) // 3

    def request(self, tag: str, *, number: int | None = None, acked: int = 0) -> Request:
        """Create a request in the client's own session that no correct client could have signed."""
        operation = b"\x00byzantine " + tag.encode() + self.random.randbytes(8)
        used = self.number if number is None else number
        return Request(self.key, self.session, used, acked, RequestKind.APPLICATION, (operation,))

    def registration(self, *, nonce: int, certificate: bytes | None = None) -> Request:
        operations = (self.certificate if certificate is None else certificate,)
        return Request(self.key, 0, nonce, 0, RequestKind.REGISTER, operations)

    def to_all(self, request: Authenticated[Request]) -> Strike:
        return [(replica, request) for replica in range(self.n)]


@dataclass(frozen=True, slots=True)
class ClientBehaviour:
    """A client that sends the requests returned by `strike` every `every_ns` nanoseconds.

    Each strike consumes `numbers` request numbers.
    """

    strike: Callable[[ClientContext], Strike]
    every_ns: int
    numbers: int


def _bad_signature(context: ClientContext) -> Strike:
    """Send well-formed requests with invalid signatures, both as this client and as another client."""
    strike = context.to_all(context.forge(context.request("unsigned")))
    for overheard in context.heard[-1:]:
        strike += context.to_all(context.forge(overheard.message))
    return strike


def _two_faced(context: ClientContext) -> Strike:
    """Send each replica a different operation with the same request number."""
    return [
        (replica, context.signer.sign(context.request(f"for {replica}")))
        for replica in range(context.n)
        if context.session
    ]


def _few_backups(context: ClientContext, reach: int = 0) -> Strike:
    """Send each request only to the last `reach` replicas (f + 1 if 0), and never to the primary of view 0."""
    if not context.session:
        return []
    request = context.signer.sign(context.request("few"))
    count = reach or context.f + 1
    return [(replica, request) for replica in range(max(1, context.n - count), context.n)]


def _number_max(context: ClientContext) -> Strike:
    """Use 2^64 - 1 as a request number, with nothing or everything acknowledged, and as a registration nonce."""
    strikes = [
        context.request("max", number=NUMBER_MAX),
        context.request("max acked", number=NUMBER_MAX, acked=NUMBER_MAX),
        context.registration(nonce=NUMBER_MAX),
    ]
    return context.to_all(context.signer.sign(context.random.choice(strikes)))


def _acked_beyond(context: ClientContext) -> Strike:
    """Acknowledge results that the client never received, up to the highest request number."""
    number = context.number * (1 << context.random.randrange(50)) % NUMBER_MAX + 1
    return context.to_all(context.signer.sign(context.request("acked", number=number, acked=number + 5)))


def _huge(context: ClientContext, bytes_max: int = _HUGE) -> Strike:
    """Send very large operations that are still within the gate's size limit."""
    request = context.request("huge")
    operations = (request.operations[0] + bytes(bytes_max),)
    return context.to_all(
        context.signer.sign(Request(request.client, request.session, request.number, 0, request.kind, operations))
    )


def _flood(context: ClientContext, count: int = _FLOOD) -> Strike:
    """Flood all replicas with requests, and with registrations, which are not limited by a session window."""
    strike: Strike = []
    for index in range(count):
        request = context.request("flood", number=context.number + index)
        if not context.session or index % 2:
            request = context.registration(nonce=context.time_ns + index)
        strike += context.to_all(context.signer.sign(request))
    return strike


def _flood_backups(context: ClientContext, count: int = _FLOOD) -> Strike:
    """Flood the primary of view 0, and send the backups a different request to start their timers."""
    sign = context.signer.sign
    primary = [(0, sign(context.registration(nonce=context.time_ns + index))) for index in range(count)]
    others = sign(context.registration(nonce=context.time_ns + count))
    return primary + [(replica, others) for replica in range(1, context.n)]


def _register_storm(context: ClientContext) -> Strike:
    """Register repeatedly, using a fresh nonce, an old nonce or a nonce from the far future."""
    nonces = (context.time_ns, 1, context.time_ns + 10**15, context.random.randrange(1, 20))
    return context.to_all(context.signer.sign(context.registration(nonce=context.random.choice(nonces))))


def _other_session(context: ClientContext) -> Strike:
    """Send requests in other clients' sessions, signed with the attacker's own key."""
    strike: Strike = []
    for overheard in context.heard[-2:]:
        stolen = overheard.message
        request = Request(context.key, stolen.session, stolen.number + 1, stolen.number, stolen.kind, (b"stolen",))
        strike += context.to_all(context.signer.sign(request))
    return strike


def _replay(context: ClientContext, count: int = 5) -> Strike:
    """Replay other clients' requests unchanged, each to a single replica."""
    some = context.random.sample(context.heard, min(count, len(context.heard)))
    return [(context.random.randrange(context.n), overheard) for overheard in some]


def _garbage_certificate(context: ClientContext) -> Strike:
    """Register, revoke and propose without the CA's signature, and revoke using genuine revocation lists."""
    others = context.heard[-1].message.client if context.heard else bytes(32)
    certificate = context.random.choice((b"", bytes(64), context.certificate[:-1], context.certificate + others))
    request = context.registration(nonce=context.time_ns, certificate=certificate)
    kind = RequestKind.REVOKE if context.number % 3 else RequestKind.PROPOSAL
    signed = context.revocations if context.number % 2 else certificate
    commands = Request(context.key, context.session, context.number, 0, kind, (signed,) * 3)
    return context.to_all(context.signer.sign(request)) + context.to_all(context.signer.sign(commands))


def _writing_query(context: ClientContext) -> Strike:
    """Send writes to the keys of correct clients, disguised as ordered queries."""
    key = b"key-%d" % context.random.randrange(KEYS)
    value = b"written by a query " + context.random.randbytes(8)
    return _in_session(context, RequestKind.QUERY, kv.encode_put(key, value))


def _seize(context: ClientContext) -> Strike:
    """Try to exceed the hostile member's permissions or take over the cluster, using its CA and administrator key."""
    attack = context.random.choice((_trespass, _pass_as_another, _revoke_others, _copy_approvals, _propose, _new_names))
    return attack(context)


def _in_session(context: ClientContext, kind: RequestKind, operation: bytes) -> Strike:
    request = Request(context.key, context.session, context.number, context.number - 1, kind, (operation,))
    return context.to_all(context.signer.sign(request)) if context.session else []


def _trespass(context: ClientContext) -> Strike:
    """Read and write the other members' keys, and write one of the hostile member's own keys."""
    if not context.members.are_several:  # the owner's policy may allow everything
        return []
    key = b"key-%d" % context.random.randrange(KEYS)
    tag = context.random.randbytes(8)
    operations = (
        kv.encode_put(key, TRESPASS + tag),
        kv.encode_cas(key, None, TRESPASS + tag),
        kv.encode_range(key, key + TRESPASS + tag),
        kv.encode_range(HOSTILE_PREFIX, b"key-~" + TRESPASS + tag),
        kv.encode_put(HOSTILE_PREFIX, tag),
    )
    return _in_session(context, SERVICE_KINDS[context.number % 2], context.random.choice(operations))


def _pass_as_another(context: ClientContext) -> Strike:
    """Register with the certificate of another member's client, and use that client's session."""
    strike = _other_session(context)
    for overheard in context.heard[-1:]:
        certificate = context.members.certificate_of(overheard.message.client)
        registration = context.registration(nonce=context.time_ns, certificate=certificate)
        strike += context.to_all(context.signer.sign(registration))
    return strike


def _revoke_others(context: ClientContext) -> Strike:
    """Add the serial numbers of other members' clients to the hostile CA's revocation list."""
    authority = context.members.authorities[HOSTILE]
    authority.revoked += sorted({overheard.message.client for overheard in context.heard} - set(authority.revoked))
    return _in_session(context, RequestKind.REVOKE, authority.revocations())


def _copy_approvals(context: ClientContext) -> Strike:
    """Resend another member's proposal or approval as the attacker's own, vote against it, or approve it."""
    operations = [r.message.operations[0] for r in context.heard if r.message.kind is RequestKind.PROPOSAL][-2:]
    for overheard in [r.message for r in context.heard if r.message.kind is RequestKind.PROPOSAL][-1:]:
        match decode_decision(overheard.operations[0]):
            case ["propose", kind, command, since_ns, until_ns, *_]:
                proposer = context.members.member_of(overheard.client)
                digest = PendingCommand(proposer, since_ns, until_ns, CommandKind(kind), command).digest
            case words:
                digest = words[1]
        if context.number % 3 == 0:
            return _in_session(context, RequestKind.PROPOSAL, context.members.approve(HOSTILE, digest))
        operations.append(context.members.reject(HOSTILE, digest))
    return _in_session(context, RequestKind.PROPOSAL, context.random.choice(operations)) if operations else []


def _propose(context: ClientContext) -> Strike:
    """Keep proposing to grant the hostile member the root role, or to change the membership."""
    members = context.members
    change = PolicyChange(members.policy.revision, (), (("grant", f"{HOSTILE}/*", "root"),))
    kind, command = context.random.choice(
        ((CommandKind.POLICY, change.encode()), (CommandKind.MEMBERS, symbolic_change(members.begun)))
    )
    return _in_session(context, RequestKind.PROPOSAL, members.propose(HOSTILE, kind, command)[1])


def _new_names(context: ClientContext) -> Strike:
    """Open sessions under new names in order to evict the other members' sessions."""
    return [sent for _ in range(_NEW_NAMES) for sent in context.to_all(context.register_new_name())]


# Each attack, and the default of the setting `every_ms`.  The parameters after the context are the other settings.
_REGISTRY: dict[str, tuple[Callable[..., Strike], int]] = {
    "bad_signature": (_bad_signature, 100),
    "two_faced": (_two_faced, 100),
    "few_backups": (_few_backups, 100),
    "number_max": (_number_max, 100),
    "acked_beyond": (_acked_beyond, 100),
    "huge": (_huge, 200),
    "flood": (_flood, 250),
    "flood_backups": (_flood_backups, 250),
    "register_storm": (_register_storm, 60),
    "other_session": (_other_session, 100),
    "replay": (_replay, 100),
    "garbage_certificate": (_garbage_certificate, 100),
    "writing_query": (_writing_query, 100),
    "seize": (_seize, 200),
}

NAMES = tuple(_REGISTRY)

# Seeds choose from this list: each behaviour alone, plus some combinations.  Runs with several members add `seize`.
SWARM = (
    *NAMES[:-1],
    "two_faced+few_backups",
    "register_storm+acked_beyond",
    "replay+other_session",
    "few_backups:reach=1",
)


def parse(text: str) -> ClientBehaviour:
    """Parse a client behaviour of the form `name` or `name:key=integer,...`, or several of these joined by `+`.

    Raises ValueError if a name or a setting is invalid.
    """
    parts = [_parse_one(part) for part in text.split("+")]
    return ClientBehaviour(
        lambda context: [sent for part in parts for sent in part.strike(context)],
        every_ns=min(part.every_ns for part in parts),
        numbers=max(part.numbers for part in parts),
    )


def _parse_one(text: str) -> ClientBehaviour:
    name, _, arguments = text.partition(":")
    if name not in _REGISTRY:
        raise ValueError(f"unknown client behaviour {name!r}: expected one of {', '.join(NAMES)}")
    attack, every_ms = _REGISTRY[name]
    settings: dict[str, int] = {}
    for argument in filter(None, arguments.split(",")):
        key, separator, value = argument.partition("=")
        if not separator or not value.isdecimal():
            raise ValueError(f"invalid setting {argument!r}: expected key=integer")
        settings[key] = int(value)
    every_ms = settings.pop("every_ms", every_ms)
    try:
        signature(attack).bind(None, **settings)
    except TypeError as error:
        raise ValueError(f"unsupported settings for client behaviour {name!r}: {arguments}") from error
    numbers = settings.get("count", _FLOOD) if attack is _flood else 1
    return ClientBehaviour(partial(attack, **settings), every_ns=every_ms * MS, numbers=numbers)
