"""The ration that limits view changes, padding, help for amnesiacs, relays, and the work for peers and strangers."""

from hypothesis import given
from hypothesis import strategies as st

from bft.protocol.ration import Ration

PRICE_NS = 5
SAVED_NS = 10
BURST = 3


def use_up(ration: Ration, now_ns: int) -> int:
    """Use the ration until it is in debt, or far too often, and return the number of uses."""
    uses = 0
    while not ration.wait_ns(now_ns) and uses < 10 * BURST:
        ration.spend(PRICE_NS, now_ns)
        uses += 1
    return uses


def test_a_new_ration_allows_a_burst_and_then_one_use_for_each_price() -> None:
    ration = Ration(SAVED_NS)
    assert [use_up(ration, now_ns) for now_ns in (0, 4, 5, 9, 10)] == [BURST, 0, 1, 0, 1]


def test_a_ration_saves_up_only_one_burst_however_long_it_is_unused() -> None:
    ration = Ration(SAVED_NS)
    use_up(ration, 0)
    assert ration.full_from_ns == BURST * PRICE_NS
    assert use_up(ration, 1000) == BURST


def test_the_next_use_waits_until_an_overdraft_is_paid() -> None:
    ration = Ration(SAVED_NS)
    ration.spend(100, now_ns=0)
    assert [ration.wait_ns(now_ns) for now_ns in (0, 89, 90, 91)] == [90, 1, 0, 0]


def test_forgiving_shortens_a_wait_and_never_extends_it() -> None:
    ration = Ration(SAVED_NS)
    ration.spend(100, now_ns=0)
    ration.allow_from(20)
    ration.allow_from(30)
    assert ration.wait_ns(0) == 20


def test_a_refilled_ration_allows_exactly_one_burst() -> None:
    ration = Ration(SAVED_NS)
    ration.spend(100, now_ns=0)
    ration.refill(1)
    assert use_up(ration, 1) == BURST


@given(st.lists(st.integers(0, 4 * PRICE_NS), max_size=30))
def test_no_period_contains_more_uses_than_it_earns_plus_one_burst(pauses_ns: list[int]) -> None:
    ration = Ration(SAVED_NS)
    now_ns = 0
    used_ns: list[int] = []
    for pause_ns in pauses_ns:
        now_ns += pause_ns
        used_ns += [now_ns] * use_up(ration, now_ns)
        for earlier, first_ns in enumerate(used_ns):
            assert len(used_ns) - earlier <= BURST + (now_ns - first_ns) // PRICE_NS
