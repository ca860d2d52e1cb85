import sys
from collections.abc import AsyncIterator, Iterator
from functools import partial

import pytest
import structlog

from bft.storage.wal import FileWal
from tests.helpers.nodes.identity_provider import Issuer, running_issuer
from tests.helpers.repository import ROOT

EXAMPLES = ROOT / "docs" / "examples"
if str(EXAMPLES) not in sys.path:  # services of the worked examples, as their user would name them
    sys.path.insert(0, str(EXAMPLES))


@pytest.fixture(scope="module", autouse=True)
def only_commands_print() -> Iterator[None]:
    """Keep lines that depend on timing out of a command's output.  pytest shows the nodes' warnings with a failure."""
    before = structlog.get_config()
    structlog.reset_defaults()
    structlog.configure(logger_factory=structlog.stdlib.LoggerFactory())
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("bft.client._cluster_connection._SLOW_OPEN_S", 3600)
        yield
    structlog.configure(**before)


@pytest.fixture(scope="module", autouse=True)
def small_segments() -> Iterator[None]:
    """A replica fills two segments with zeros when it starts, which for all these tests would be gigabytes."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(FileWal, "open", partial(FileWal.open, segment_bytes=512 << 10))
        yield


@pytest.fixture
async def issuer(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Issuer]:
    monkeypatch.setattr("bft.gateways.http.users._FETCH_GAP_S", 0)  # each false signature waits for a fetch
    async with running_issuer() as running:
        yield running
