import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import structlog

EXAMPLES = Path(__file__).parents[2] / "docs" / "examples"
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
