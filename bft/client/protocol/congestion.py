"""Limits how much a client has in flight, so that an overload queues up in the client and not in the cluster.

A request cannot be recalled once it is sent, and everything behind it has to wait, including a lease renewal.  The
client therefore measures the *delay* of each request, which is its latency minus the lowest one ever seen, and scales
its *window* so that the delay meets a target.

The target is at most a second for a client with many calls in flight.  The fewer it has, the more delay it accepts, up
to a third of its callers' timeout for a single call (Kumar et al., "Swift", SIGCOMM 2020, §3.5).  That divides the
capacity among competing clients, and keeps a delay that others have caused from reducing the window to nothing.
"""

import math
from typing import Final, NamedTuple

from bft.protocol.rules.prices import REQUEST_COST

_TARGET_S: Final = 1.0
_TARGET_PART: Final = 3  # of the timeout
_TIMEOUT_MIN_S: Final = 1.0  # a few impatient callers must not slow down all others
_TIMEOUT_MAX_S: Final = 30.0
_NOISE_PART: Final = 4  # a delay below this part of the target never shrinks the window
_SILENCE_PART: Final = 25  # after this part of the timeout without any outcome, nothing more is sent
_FEW: Final = 4  # calls; with more in flight, the window shrinks instead of pausing
_PAUSE_FACTOR: Final = 1.5
_DELAY_MIN_S: Final = 0.001
_BUNDLES: Final = 4  # the window is divided, so that sending, ordering and execution overlap
_BUNDLE_COST_MIN: Final = REQUEST_COST  # a small window is only halved, because each bundle costs a signature


class Load(NamedTuple):
    """Some calls, and their total declared cost."""

    calls: int = 0
    cost: int = 0


class CongestionWindow:
    """One client's window.  It is unlimited until a request has been noticeably delayed.  Times are in seconds."""

    def __init__(self) -> None:
        self._cost_max = math.inf
        self._lowest_latency = math.inf
        self._slack = _TIMEOUT_MAX_S  # the delay at which the callers give up
        self._paused_until: float | None = None
        self.awaits_probe = False  # no call is sent until a no-op has been answered

    @property
    def pause_ends_at(self) -> float:
        """When to call `end_pause_if_over`, or infinity if there is no pause."""
        return math.inf if self._paused_until is None else self._paused_until

    def room(self, in_flight: Load, *, silent_s: float) -> float:
        """Return how much the next bundle may cost, or 0 if it has to wait.  A single call may exceed that cost.

        `silent_s` is how long the client has been waiting without any outcome.
        """
        if self._paused_until is not None or self.awaits_probe:
            return 0
        bundle_cost = max(self._cost_max / _BUNDLES, min(self._cost_max / 2, _BUNDLE_COST_MIN))
        if not in_flight.calls:
            return bundle_cost
        if silent_s - self._lowest_latency > self._slack / _SILENCE_PART:
            return 0
        next_cost = max(bundle_cost, in_flight.cost / in_flight.calls)
        return bundle_cost if in_flight.cost + next_cost / 2 <= self._cost_max else 0

    def on_outcome(self, latency: float, load: Load, *, timeout: float) -> None:
        """Adapt the window to a request's latency.  `load` was in flight once that request had been sent."""
        self._lowest_latency = min(self._lowest_latency, latency)
        if not load.calls:
            return
        self._slack = min(max(timeout - self._lowest_latency, _TIMEOUT_MIN_S), _TIMEOUT_MAX_S)
        delay = max(latency - self._lowest_latency, _DELAY_MIN_S)
        rate = load.calls / delay
        # The second term is the solution of: calls / rate = slack / 3 / sqrt(calls).
        calls = max(rate * self._target_min, (rate * self._slack / _TARGET_PART) ** (2 / 3))
        factor = calls / load.calls
        if delay > self._target_min / _NOISE_PART:
            self._cost_max = load.cost * min(factor, math.sqrt(factor))  # damped, because other clients grow too
        else:
            self._cost_max = max(self._cost_max, load.cost * factor)

    def back_off(self, latency: float, load: Load, *, latency_before: float, now: float) -> None:
        """Pause, or wait for a probe, if a request was slow although only a few calls were in flight.

        Even one call for each client can be too many.  A pause requires two slow answers in a row.  After a single
        one, a probe is needed if a call would fail that had waited for this latency and then took as long itself.
        """
        if load.calls > _FEW:
            return
        excess = min(latency, latency_before) - self._lowest_latency - self._slack / _TARGET_PART
        if excess > 0:
            self._paused_until = now + min(_PAUSE_FACTOR * excess, self._slack)
            self.awaits_probe = False
        else:
            self._paused_until = None
            self.awaits_probe = 2 * (latency - self._lowest_latency) > self._slack

    def end_pause_if_over(self, now: float) -> None:
        if self.pause_ends_at <= now:
            self._paused_until = None

    def end_probe(self) -> None:
        """Stop waiting for a probe, because the cluster has answered."""
        self.awaits_probe = False

    @property
    def _target_min(self) -> float:
        return min(_TARGET_S, self._slack / _TARGET_PART)
