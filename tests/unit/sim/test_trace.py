"""Traces are formatted for people to read."""

from bft.consensus.effects import Send
from bft.protocol.messages import FetchBodies
from bft.sim.trace import describe


def test_bytes_inside_an_effect_are_shortened():
    assert describe(Send(1, FetchBodies((b"\xab" * 32,)))) == "Send(to=1, message=fetch-bodies ['abababab'])"


def test_omitted_view_changes_are_listed_in_sorted_order():
    omitted = frozenset(bytes([number]) * 32 for number in range(3))
    assert describe(Send(1, FetchBodies(()), omitted)).endswith("omitted=['00000000', '01010101', '02020202'])")
