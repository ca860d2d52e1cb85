"""Limits how much a client has in flight, so that an overload queues up in the client and not in the cluster.

A request cannot be recalled once it is sent, and everything behind it has to wait, including a lease renewal.  The
client therefore measures the *delay* of each request, which is its latency minus that of the *path*, and scales its
*window* so that the delay meets a target.

The target is about a second for a client with many calls in flight.  The fewer it has, the more delay it accepts, up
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
_GROWTH: Final = 3  # always allowed after a request without delay
_SILENCE_PART: Final = 25  # after this part of the timeout without any outcome, nothing more is sent
_FEW: Final = 4  # calls; with more in flight, the window shrinks instead of pausing
_PAUSE_FACTOR: Final = 1.5
_DELAY_MIN_S: Final = 0.001
_BUNDLES: Final = 4  # the window is divided, so that sending, ordering and execution overlap
_BUNDLE_COST_MIN: Final = REQUEST_COST  # a small window is only halved, because each bundle costs a signature
_PROPOSED_S: Final = 0.5  # the work in a full pipeline
_LUCK: Final = 1.5  # a request may be this many times faster than the path usually is
_DOUBT_TIMEOUTS: Final = 0.5  # how long all requests are delayed before the path is measured
_STEADY_TIMEOUTS: Final = 20  # the same during a known overload, to which measurements must add little
_DOUBT_LATENCIES: Final = 6  # at least, because a measurement keeps the calls waiting for two latencies


class Load(NamedTuple):
    """Some calls, and their total declared cost."""

    calls: int = 0
    cost: int = 0


class PathLatency:
    """The latency of a request that waits in no queue.  It changes with the disks, the route and the primary.

    A lasting delay is either a queue or a slower path, and only a queue is a reason to send less.  To find out, the
    client waits until it has nothing in flight, as BBR does (Cardwell et al., ACM Queue 14(5), 2016).  It then sends a
    no-op that overtakes the other clients' requests at the primary.  That no-op waits only for the batches that are
    already proposed, so the estimate cannot creep upwards during an overload.
    """

    def __init__(self) -> None:
        self.seconds = math.inf
        self.is_in_doubt = False  # no call is sent until the path has been measured
        self._confirmed_at = -math.inf
        self._rate = math.inf  # the cost per second that the window allows, if the latest request was delayed
        self._measured_rate = math.inf  # that rate at the latest measurement

    def on_latency(self, latency: float) -> None:
        self.seconds = min(self.seconds, _LUCK * latency)

    def on_prompt(self, now: float) -> None:
        """A request had no noticeable delay."""
        self._confirmed_at = now
        self._rate = self._measured_rate = math.inf

    def on_delayed(self, rate: float) -> None:
        self._rate = rate

    def doubt_if_due(self, now: float, *, timeout: float) -> None:
        """Ask for a measurement if the delay lasts.  Repeat it soon only if the rate has halved since the last one."""
        is_steady = 2 * self._rate > self._measured_rate
        timeouts = _STEADY_TIMEOUTS if is_steady else _DOUBT_TIMEOUTS
        interval = max(timeouts * timeout, _DOUBT_LATENCIES * self.seconds)
        self.is_in_doubt = now - self._confirmed_at > interval

    def on_measured(self, latency: float, now: float) -> None:
        self.seconds = latency
        self._measured_rate = self._rate
        self.postpone_measurement(now)

    def postpone_measurement(self, now: float) -> None:
        self.is_in_doubt = False
        self._confirmed_at = now


class CongestionWindow:
    """One client's window.  It is unlimited until a request has been noticeably delayed.  Times are in seconds."""

    def __init__(self) -> None:
        self.path: Final = PathLatency()
        self._cost_max = math.inf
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
        if self._paused_until is not None or self.awaits_probe or self.path.is_in_doubt:
            return 0
        bundle_cost = max(self._cost_max / _BUNDLES, min(self._cost_max / 2, _BUNDLE_COST_MIN))
        if not in_flight.calls:
            return bundle_cost
        if silent_s - self.path.seconds > self._slack / _SILENCE_PART:
            return 0
        next_cost = max(bundle_cost, in_flight.cost / in_flight.calls)
        return bundle_cost if in_flight.cost + next_cost / 2 <= self._cost_max else 0

    def on_outcome(self, latency: float, load: Load, *, timeout: float, now: float) -> None:
        """Adapt the window to a request's latency.  `load` was in flight once that request had been sent."""
        path = self.path
        path.on_latency(latency)
        if not load.calls:
            return
        self._slack = min(max(timeout - path.seconds, _TIMEOUT_MIN_S), _TIMEOUT_MAX_S)
        delay = max(latency - path.seconds, _DELAY_MIN_S)
        rate = load.calls / delay
        target = min(_TARGET_S, self._slack / _TARGET_PART)
        busy_s = self._busy_s(load)
        # The second term is the solution of: calls / rate = slack / 3 / sqrt(calls).
        calls = max(rate * (target + busy_s), (rate * self._slack / _TARGET_PART) ** (2 / 3))
        factor = calls / load.calls
        if delay > target / _NOISE_PART + busy_s:
            self._cost_max = load.cost * min(factor, math.sqrt(factor))  # damped, because other clients grow too
            path.on_delayed(self._cost_max / latency)
        else:
            # The path may have been measured during an overload, so all of this latency may grow with the load.
            factor_max = max(_GROWTH, self._slack / 2 / max(latency, _DELAY_MIN_S))
            self._cost_max = max(self._cost_max, load.cost * min(factor, factor_max))
            path.on_prompt(now)

    def _busy_s(self, load: Load) -> float:
        """Return the delay that needs no queue: a busy path takes up to twice as long, because each phase has to wait.

        A client with few calls in flight may be one of many in an overload, whose batches its measurement included.
        """
        path_s = self.path.seconds
        if load.calls <= _FEW:
            path_s = max(0.0, path_s - _PROPOSED_S)
        return min(path_s, self._slack / _TARGET_PART)

    def back_off(self, latency: float, load: Load, *, latency_before: float, now: float) -> None:
        """Decide whether the queued calls have to wait for a pause, a probe or a measurement of the path."""
        if load.calls <= _FEW:
            self._pause_or_probe(latency, load, latency_before=latency_before, now=now)
        if not self.awaits_probe:  # the probe has to wait in the queue, so it cannot measure the path
            self.path.doubt_if_due(now, timeout=self.path.seconds + self._slack)

    def _pause_or_probe(self, latency: float, load: Load, *, latency_before: float, now: float) -> None:
        """React to a request that was slow although only a few calls were in flight.

        Even one call for each client can be too many.  A pause requires two slow answers in a row.  After a single
        one, a probe is needed if a call would fail that had waited for this latency and then took as long itself.
        """
        path_s = self.path.seconds
        unqueued_s = max(0.0, path_s - _PROPOSED_S) + self._busy_s(load)
        excess = min(latency, latency_before) - unqueued_s - self._slack / _TARGET_PART
        if excess > 0:
            self._paused_until = now + min(_PAUSE_FACTOR * excess, path_s + self._slack)
            self.awaits_probe = False
        else:
            self._paused_until = None
            self.awaits_probe = 2 * (latency - path_s) > self._slack

    def end_pause_if_over(self, now: float) -> None:
        if self.pause_ends_at <= now:
            self._paused_until = None

    def end_probe(self) -> None:
        """Stop waiting for a probe, because the cluster has answered."""
        self.awaits_probe = False
