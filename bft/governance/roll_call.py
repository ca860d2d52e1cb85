"""The roll call: an approved change of members waits until a quorum of the next epoch's replicas is ready.

A replica announces this with a READY request that identifies the proposal and is signed with its own key.  The
statements are only valid if they are ordered within a short time (`Spans`), so a replica that was ready yesterday does
not count today.  The first statement after that time restarts the call, and the other replicas then answer again.

Example: replica 3 is down, and the members admit a fifth.  Replicas 0, 1 and 2 answer, and nothing more is sent.  When
the newcomer starts, its statement begins a new call, replicas 0, 1 and 2 answer again, and the four are a quorum.
"""

from typing import NamedTuple, Self

from bft.protocol.messages import ClientKey, Digest, Request, RequestKind
from bft.protocol.parameters import Parameters
from bft.protocol.rules.limits import READY_AGE_NS_MIN, READY_CLOCK_BOUNDS, ROLL_CALL_NS_MIN, ROLL_CALL_TIMEOUTS


class Spans(NamedTuple):
    """How long statements remain valid, which is longer than a faulty primary can delay them or make them seem old.

    Otherwise the primary could make each statement arrive too late for the others, and so prevent its own removal.
    """

    length_ns: int  # the length of a call, on the agreed clock, which no faulty primary advances
    age_ns_max: int  # on wall clocks, because the agreed clock stands still in an outage

    @classmethod
    def of(cls, in_force: Parameters) -> Self:
        length_ns = max(ROLL_CALL_NS_MIN, ROLL_CALL_TIMEOUTS * in_force.request_timeout_ns)
        return cls(length_ns, max(READY_AGE_NS_MIN, length_ns + READY_CLOCK_BOUNDS * in_force.clock_bound_ns))


class BatchTime(NamedTuple):
    """The sequence number and times of the batch in which an admin command is applied."""

    seq: int
    clock_ns: int  # the agreed clock, which no faulty primary advances
    wall_ns: int  # the wall clock of the batch's primary


class RollCall(NamedTuple):
    """The state of a roll call, which is stored with a proposal once its approvals reach the threshold."""

    replicas: tuple[bytes, ...]  # the keys of the next epoch
    quorum: int  # in that epoch
    ready: tuple[bytes, ...]
    clock_ns: int  # when the call began
    wall_ns: int

    @property
    def missing(self) -> list[bytes]:
        """The keys of the replicas that have not answered the latest call."""
        return [key for key in self.replicas if key not in self.ready]

    @property
    def is_complete(self) -> bool:
        return len(self.ready) >= self.quorum

    def counts(self, statement: Request, wall_ns: int, spans: Spans) -> bool:
        """Return whether a READY for this call's proposal is recent and comes from a replica that has not answered."""
        is_plain = statement == ready_statement(statement.client, statement.operations[0], statement.number)
        return is_plain and statement.client in self.missing and abs(statement.number - wall_ns) <= spans.age_ns_max

    def answered(self, statement: Request, at: BatchTime, spans: Spans) -> Self:
        """Return the roll call after a READY for its proposal, which anybody may have signed or replayed."""
        if not self.counts(statement, at.wall_ns, spans):
            return self
        if at.clock_ns > self.clock_ns + spans.length_ns or at.wall_ns > self.wall_ns + spans.age_ns_max:
            return self._replace(ready=(statement.client,), clock_ns=at.clock_ns, wall_ns=at.wall_ns)
        return self._replace(ready=(*self.ready, statement.client))


def ready_statement(key: ClientKey, proposal: Digest, wall_ns: int) -> Request:
    """Return the request that the replica with `key` signs to say that it is ready for the epoch of `proposal`."""
    return Request(key, 0, wall_ns, 0, RequestKind.READY, (proposal,))
