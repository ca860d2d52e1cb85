"""Size limits for everything that a peer may send, computed from the protocol's parameters.

Each limit is the size of the largest canonical encoding of that message type.  A correct replica's messages are
therefore never rejected, and anything larger is rejected without being read.  The limits for flat messages are derived
from their declarations.
"""

from collections.abc import Mapping
from functools import cached_property
from types import MappingProxyType
from typing import Final, Self

from msgspec import Struct

from bft.common.codec.flat import Channel, flat_bounds
from bft.common.codec.sizes import DIGEST, HEAD, INTEGER, NODE_NAME_BYTES, REPLY, SIGNATURE, VERSION_AND_TYPE
from bft.common.codec.wire import MessageType
from bft.protocol.messagepack import pack
from bft.protocol.messages import EARLY_RESULT_BYTES_MAX, EVIDENCE_IN_BATCH_MAX
from bft.protocol.parameters import Parameters
from bft.protocol.rules.limits import STORE_VALUE_BYTES_MAX

PRE_PREPARE: Final = 1 + INTEGER + INTEGER + DIGEST + INTEGER
COMMIT: Final = PRE_PREPARE
CHECKPOINT: Final = 1 + INTEGER + DIGEST + INTEGER
BATCH_RESULT: Final = PRE_PREPARE


def signed(payload: int) -> int:
    """Return the maximum encoded size of a signed statement with a payload of `payload` bytes."""
    return 1 + HEAD + payload + SIGNATURE


PREPARE: Final = 1 + signed(PRE_PREPARE) + INTEGER


class Limits(Struct, frozen=True, dict=True):
    """The limits on the size of messages in one cluster.

    `peer`, `client` and `sdk` map each frame type that is accepted on that kind of connection to its maximum size,
    excluding the length field.
    """

    n: int
    window: int  # entries of a VIEW-CHANGE, headers of a NEW-VIEW, bodies or certified batches in one answer
    operations_max: int
    request_bytes: int  # payload of one request
    batch_requests_max: int
    batch_bytes: int  # payloads of one batch's requests
    nodes_max: int  # nodes in one FETCH-STATE or STATE-CHUNK
    view_change: int  # payload of one VIEW-CHANGE
    new_view: int  # payload of one NEW-VIEW
    parameters: Parameters  # the source of all bounds
    not_flat: Mapping[Channel, dict[int, int]]  # the limits of the messages that are not flat

    @classmethod
    def of(cls, parameters: Parameters) -> Self:
        """Compute the limits from the protocol's parameters."""
        p = parameters
        request = signed(p.request_bytes_max)
        batch_bytes = max(p.batch_bytes_max, p.request_bytes_max)  # a single request always fits
        stable = HEAD + p.n * signed(CHECKPOINT)
        prepared = 1 + signed(PRE_PREPARE) + HEAD + p.n * signed(PREPARE)
        view_change = 1 + INTEGER + stable + HEAD + p.window * prepared + INTEGER
        evidence = 1 + 2 * INTEGER + 2 * signed(max(view_change, PREPARE))
        recorded = HEAD + EVIDENCE_IN_BATCH_MAX * evidence
        batch = 1 + INTEGER + HEAD + batch_bytes + p.batch_requests_max * signed(0) + recorded
        new_view = 1 + INTEGER + HEAD + p.n * signed(view_change) + HEAD + p.window * signed(PRE_PREPARE) + INTEGER
        # A sender fills an answer with up to `transfer_bytes_max` of request payloads, and the last batch may exceed
        # that.  The smallest payload is 42 bytes and a request's wrapping is 77, so wrapping at most triples the size.
        bodies = 3 * (p.transfer_bytes_max + batch_bytes) + HEAD + recorded
        commits = 3 * HEAD + 1 + p.n * signed(COMMIT) + INTEGER
        # A node may exceed the limit too: it can be a service's value, a session's cached result, or recorded evidence.
        session = 2 * p.session_reply_bytes_max + p.session_window * 256
        node = STORE_VALUE_BYTES_MAX + max(session, evidence)
        bounds: dict[int, int] = {
            MessageType.REQUEST: request,
            MessageType.PREPARE: signed(PREPARE),
            MessageType.COMMIT: signed(COMMIT),
            MessageType.CHECKPOINT: signed(CHECKPOINT),
            MessageType.VIEW_CHANGE: signed(view_change),
            MessageType.NEW_VIEW: signed(new_view),
            MessageType.VIEW_CHANGE_ACK: 1 + INTEGER + HEAD + p.n * DIGEST,
            MessageType.SHORT_NEW_VIEW: new_view + HEAD + p.n * DIGEST + SIGNATURE,
            MessageType.PROPOSAL: 1 + signed(PRE_PREPARE) + batch,
            MessageType.EVIDENCE: evidence,
            MessageType.STATUS: 1 + 2 + 5 * INTEGER + len(pack(tuple(range(p.n)))),
            MessageType.BATCHES: bodies + p.window * commits,
            MessageType.FETCH_BODIES: 1 + HEAD + p.window * DIGEST,
            MessageType.BODIES: bodies + p.window * (1 + INTEGER + 2 * HEAD),
            MessageType.STABLE_CHECKPOINT: 1 + stable,
            MessageType.FETCH_STATE: 1 + INTEGER + HEAD + p.transfer_nodes_max * (2 + NODE_NAME_BYTES),
            MessageType.STATE_CHUNK: 1
            + INTEGER
            + HEAD
            + p.transfer_bytes_max
            + node
            + p.transfer_nodes_max * (1 + 2 + NODE_NAME_BYTES + HEAD),
            MessageType.REPLY_STABLE: 1
            + 2 * INTEGER
            + stable
            + 2 * HEAD
            + 4 * p.window * (1 + INTEGER + signed(PREPARE))
            + signed(view_change),
        }
        framed = {kind: size + VERSION_AND_TYPE for kind, size in bounds.items()}
        from_clients: dict[int, int] = {
            MessageType.REQUEST: framed[MessageType.REQUEST],
            MessageType.FETCH_STATE: framed[MessageType.FETCH_STATE],  # sent by administrators
        }
        to_clients: dict[int, int] = {
            MessageType.REPLIES: REPLY,
            MessageType.EARLY_REPLY: 2 * EARLY_RESULT_BYTES_MAX,
            MessageType.STABLE_CHECKPOINT: framed[MessageType.STABLE_CHECKPOINT],
            MessageType.STATE_CHUNK: framed[MessageType.STATE_CHUNK],
        }
        return cls(
            parameters=p,
            n=p.n,
            window=p.window,
            operations_max=p.operations_max,
            request_bytes=p.request_bytes_max,
            batch_requests_max=p.batch_requests_max,
            batch_bytes=batch_bytes,
            nodes_max=p.transfer_nodes_max,
            view_change=view_change,
            new_view=new_view,
            not_flat={
                Channel.PEER: framed,
                Channel.ROLL_CALL: {MessageType.REQUEST: 256},
                Channel.CLIENT: from_clients,
                Channel.SDK: to_clients,
            },
        )

    @cached_property
    def peer(self) -> Mapping[int, int]:
        """The frames between replicas."""
        return self._table(Channel.PEER)

    @cached_property
    def roll_call(self) -> Mapping[int, int]:
        """The frames between a replica and a newcomer."""
        return self._table(Channel.ROLL_CALL)

    @cached_property
    def client(self) -> Mapping[int, int]:
        """The frames from a client to a replica."""
        return self._table(Channel.CLIENT)

    @cached_property
    def sdk(self) -> Mapping[int, int]:
        """The frames from a replica to a client."""
        return self._table(Channel.SDK)

    def _table(self, channel: Channel) -> Mapping[int, int]:
        return MappingProxyType(flat_bounds(channel, self.parameters) | self.not_flat[channel])
