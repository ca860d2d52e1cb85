"""Messages that the core never sees: HELLO, REPLIES, and questions to one replica."""

from msgspec import Struct

from bft.protocol.messages import Reply
from bft_crypto.certificates import Role


class Hello(Struct, frozen=True):
    """HELLO: the first frame of each direction of every connection; not signed, TLS vouches for the sender.

    Each side closes the connection if the other one names another cluster or epoch, or an identity that its certificate
    does not have.
    """

    cluster: str
    epoch: int
    role: Role
    name: str  # a replica's is its number in decimal


class EpochProofs(Struct, frozen=True):
    """EPOCH_PROOFS: what leads to a later epoch; see `bft.proofs.epochs`.

    It answers a HELLO that names an earlier epoch, and a replica sends it to its clients before it goes on.
    """

    proofs: bytes


class Replies(Struct, frozen=True):
    """REPLIES: what a replica answers to one client after a batch, under one signature."""

    replies: tuple[Reply, ...]  # at least one, all with the same client, `result` and `count`


class Query(Struct, frozen=True):
    """QUERY: a client asks one replica to evaluate a read-only operation; not signed, not ordered."""

    nonce: int  # the answer repeats it
    operation: bytes


class QueryAnswer(Struct, frozen=True):
    """QUERY-ANSWER: what `operation` evaluates to in the sender's state after executing `seq`; not signed."""

    nonce: int
    seq: int
    result: bytes


class Watch(Struct, frozen=True):
    """WATCH: a QUERY whose answer may wait for up to `wait_ms` until there is news; not signed, not ordered.

    The next WATCH on the connection with the same `watch` replaces it: the earlier one gets no answer any more.
    """

    watch: int  # of the client's choice
    nonce: int  # the QUERY-ANSWER repeats it
    wait_ms: int
    operation: bytes


class Prove(Struct, frozen=True):
    """PROVE: a client asks one replica what is stored under a key of the service's, with a proof; not signed."""

    nonce: int
    key: bytes


class ProofAnswer(Struct, frozen=True):
    """PROOF: answers PROVE by the bytes of a `StateProof`; empty if the sender has none to give."""

    nonce: int
    proof: bytes


class Inspect(Struct, frozen=True):
    """INSPECT: an administrator asks one replica for its status; not signed."""

    nonce: int


class Inspection(Struct, frozen=True):
    """INSPECTION: answers INSPECT by the document that the administrators' port has at /status; not signed."""

    nonce: int
    status: bytes  # JSON
