"""How a connection handles EOF from the client."""

import asyncio
from unittest.mock import Mock

import pytest

from bft.gateways.connections import Served
from bft.gateways.limits import Holdings, Limited


@pytest.mark.parametrize("has_tls", [True, False])
async def test_eof_closes_a_tls_connection_but_leaves_a_plain_connection_open(has_tls):
    transport, inner = Mock(asyncio.Transport), Mock(asyncio.Protocol)
    transport.get_extra_info = {"socket": Mock(), "ssl_object": Mock() if has_tls else None}.get
    inner.eof_received.return_value = True
    served = Served(lambda: inner, Holdings("a client", dict.fromkeys(Limited, 1)))
    served.connection_made(transport)
    keeps_open = served.eof_received()
    await asyncio.sleep(0)
    served.connection_lost(None)
    assert (keeps_open, transport.abort.called) == (not has_tls, has_tls)
