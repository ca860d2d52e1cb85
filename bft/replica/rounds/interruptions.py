"""The time that a replica can spare for strangers, whose turns run between its rounds and cannot be interrupted.

Example: a stranger sends replica 0, the primary, the start of a handshake that takes 16 ms, and just behind it an
accomplice sends a request to replicas 1 to 3.  Their relays wait for the handshake.  After some hundred of these they
would end the view (`bft.consensus.liveness.slow_primary`), although the strangers have stayed within their share.

The primary therefore keeps the same sums as a backup, but more strictly, and pauses the strangers while one is too
high.  Unlike in `shedding`, a prompt relay lowers the sums.  A handshake cannot be left to the backups, so the relays
that it delays by chance must not add up until nobody can connect.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final

from bft.consensus.liveness.slow_primary import FORGIVEN_PART, TOLERATED_MIN_PART, Round
from bft.consensus.scheduling.cost import Tenant
from bft.protocol.messages import Digest
from bft.protocol.parameters import MS, SECOND

_FORGIVEN_PART: Final = 2 * FORGIVEN_PART
_TOLERATED_PART: Final = 2 * TOLERATED_MIN_PART  # of the request timeout
_DELAY_MAX_PART: Final = 4  # of the request timeout; `shedding` allows the tenants another half
_NOTICED_ROUNDS: Final = 2  # a relay that arrives during a turn is read in the next round, or in the one after it
_PAUSE_MAX_NS: Final = 3 * SECOND  # shorter than a caller waits, even if the process was stopped during a turn
_WAIT_MAX_NS: Final = 20 * MS  # at a time, because a prompt relay can end a pause early
_IDLE_MAX_NS: Final = 500 * MS


@dataclass(slots=True)
class _Delay:
    """How long strangers have kept some relays waiting.  The sum shrinks as time passes."""

    forgiven_ns: int = 0  # when the sum will be zero
    relayed_ns: int = 0  # when the latest relay was proposed
    charged_ns: int = 0  # the end of the latest turn in the sum

    def add(self, delay_ns: int, now_ns: int) -> None:
        self.forgiven_ns = max(self.forgiven_ns, now_ns) + _FORGIVEN_PART * delay_ns


class Interruptions:
    """A replica's `bft.common.net.strangers.OtherWork`.  All times are nanoseconds on the monotonic clock."""

    def __init__(self, note_round: Callable[[Round], None]) -> None:
        self._note_round = note_round
        self._timeout_ns = 0
        self._worked_ns = 0  # the end of the latest round or turn
        self._idle_ns = 0  # not used yet
        self._turn_ns = 0  # the length of the latest turn
        self._turn_ended_ns = 0
        self._rounds_behind_turn = 0  # how many more rounds may find a relay that has waited for it
        self._relays: Mapping[Digest, Tenant | None] = {}
        self._delay = _Delay()
        self._delay_by_tenant: dict[Tenant | None, _Delay] = {}  # so that other tenants' relays hide no accomplice

    # --- for the strangers

    def wait_ns(self, now_ns: int) -> int:
        """Leave the rounds as much time as the last turn took, so that a message waits for only one turn."""
        rested_ns = self._turn_ended_ns + min(self._turn_ns, _WAIT_MAX_NS)
        paused_until_ns = max([delay.forgiven_ns for delay in self._delays]) - self._forgiving_ns
        return max(0, rested_ns - now_ns, min(paused_until_ns - now_ns, _WAIT_MAX_NS))

    def on_interrupted(self, began_ns: int, ended_ns: int) -> None:
        # A backup notices no proposal meanwhile, just as during the tenants' turns.  That is not the primary's fault.
        self._note_round(Round(began_ns, began_ns, ended_ns))
        self._note_work(began_ns, ended_ns)
        self._turn_ns = ended_ns - began_ns
        self._turn_ended_ns = ended_ns
        self._rounds_behind_turn = _NOTICED_ROUNDS
        for delay in self._delays:
            if began_ns < delay.relayed_ns + self._tolerated_ns:  # the proposal may have been waiting for the disk
                self._charge_turn(delay, ended_ns)
                self._limit(delay, ended_ns)

    def take_idle(self, wanted_ns: int) -> int:
        taken_ns = min(wanted_ns, self._idle_ns)
        self._idle_ns -= taken_ns
        return taken_ns

    # --- for the rounds

    def on_round(self, began_ns: int, ended_ns: int, relays: Mapping[Digest, Tenant | None], timeout_ns: int) -> None:
        """Note a round, after which the `relays` are in this replica's proposals."""
        self._timeout_ns = timeout_ns
        if self._rounds_behind_turn and began_ns > self._worked_ns + self._tolerated_ns:
            self._rounds_behind_turn = 0  # nothing was waiting
        if tenants := {tenant for digest, tenant in relays.items() if digest not in self._relays}:
            self._on_proposed(tenants, ended_ns)
        self._relays = relays
        self._rounds_behind_turn = max(0, self._rounds_behind_turn - 1)
        self._note_work(began_ns, ended_ns)

    def _on_proposed(self, tenants: set[Tenant | None], now_ns: int) -> None:
        """Add the turn that the tenants' relays have waited for, and subtract the tolerance.  No time counts twice."""
        self._delay_by_tenant = {
            tenant: delay
            for tenant, delay in self._delay_by_tenant.items()
            if max(delay.forgiven_ns, delay.relayed_ns + self._tolerated_ns) > now_ns
        }
        delays = [self._delay_by_tenant.setdefault(tenant, _Delay()) for tenant in tenants]
        for delay in (self._delay, *delays):
            if self._rounds_behind_turn:
                self._charge_turn(delay, now_ns)
            delay.add(-min(self._tolerated_ns, now_ns - delay.relayed_ns), now_ns)
            delay.relayed_ns = now_ns
            self._limit(delay, now_ns)

    def _charge_turn(self, delay: _Delay, now_ns: int) -> None:
        if delay.charged_ns < self._turn_ended_ns:
            delay.charged_ns = self._turn_ended_ns
            delay.add(self._turn_ns, now_ns)

    def _limit(self, delay: _Delay, now_ns: int) -> None:
        delay.forgiven_ns = min(delay.forgiven_ns, now_ns + self._forgiving_ns + _PAUSE_MAX_NS)

    def _note_work(self, began_ns: int, ended_ns: int) -> None:
        self._idle_ns = min(self._idle_ns + began_ns - self._worked_ns, _IDLE_MAX_NS)
        self._worked_ns = ended_ns

    @property
    def _delays(self) -> tuple[_Delay, ...]:
        return self._delay, *self._delay_by_tenant.values()

    @property
    def _tolerated_ns(self) -> int:
        return self._timeout_ns // _TOLERATED_PART

    @property
    def _forgiving_ns(self) -> int:
        """How long it takes to forgive the largest sum that causes no pause."""
        return _FORGIVEN_PART * self._timeout_ns // _DELAY_MAX_PART
