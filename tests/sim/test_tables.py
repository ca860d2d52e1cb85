"""When the replicated tables overflow, all replicas evict the same entries, whether or not they have restarted."""

import pytest

from bft.execution.sessions import Sessions
from bft.protocol.rules.limits import STORE_BYTES_MAX
from bft.sim.options import SimOptions
from bft.sim.simulation import Run, scenario
from bft.sim.violation import Violation

pytestmark = pytest.mark.sim


def overflowing(seed: int = 18, **settings: object) -> Run:
    """Run clients that keep opening new sessions while the replicas restart in turn."""
    small = {"sessions_max": 9, "sessions_per_client_max": 3, "reply_bytes_max": 4500, "session_reply_bytes_max": 3000}
    options = {"clients": 4, "requests": 50, "think_ns": 60_000_000, "session_requests": 3, "restarts": 8}
    return scenario(seed, limits=tuple(small.items()), **(options | settings))


def test_overflowing_session_tables_stay_consistent_across_restarts():
    assert overflowing().accepted == 200


def test_closed_sessions_stay_consistent_across_restarts():
    assert overflowing(seed=19).accepted == 200


def test_closing_a_session_in_memory_but_not_in_the_state_is_detected(monkeypatch):
    close = Sessions.close

    def close_in_memory(self, session):
        close(self, session)
        del self._dirty[session.id]

    monkeypatch.setattr(Sessions, "close", close_in_memory)
    with pytest.raises(Violation, match=r"two different state roots|a different state|holds .* result_bytes"):
        overflowing(seed=19)


def test_a_full_store_stays_consistent_across_restarts():
    assert overflowing(store_bytes_max=1700).accepted == 200


def test_loading_the_session_table_in_a_different_order_is_detected(monkeypatch):
    load = Sessions.load

    def load_by_name(self, application):
        load(self, application)
        for name in sorted(self._by_id):
            self._by_id.move_to_end(name)

    monkeypatch.setattr(Sessions, "load", load_by_name)
    with pytest.raises(Violation, match=r"two different state roots|a different state"):
        all(overflowing(seed) for seed in range(20))


def test_evicting_results_from_memory_but_not_from_the_state_is_detected(monkeypatch):
    forget = Sessions._forget_outcomes

    def forget_in_memory(self, sessions, *, most):
        written = dict(self._dirty)
        forget(self, sessions, most=most)
        self._dirty = written

    monkeypatch.setattr(Sessions, "_forget_outcomes", forget_in_memory)
    with pytest.raises(Violation, match=r"two different state roots|a different state|holds .* result_bytes"):
        all(overflowing(seed) for seed in range(20))


def test_many_seeds_combine_overflowing_tables_with_restarts():
    drawn = [SimOptions.draw(seed, 4) for seed in range(100)]
    assert 50 < sum(bool(options.limits) for options in drawn) < 90
    assert all(options.restarts and options.session_requests for options in drawn)
    assert 15 < sum(options.store_bytes_max < STORE_BYTES_MAX for options in drawn) < 50
