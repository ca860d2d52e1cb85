"""A trace is read by people."""

from bft.core.effects import Send
from bft.protocol.messages import FetchBodies
from bft.sim.trace import describe


def test_bytes_inside_an_effect_are_shortened():
    assert describe(Send(1, FetchBodies((b"\xab" * 32,)))) == "Send(to=1, message=fetch-bodies ['abababab'])"
