import asyncio

import pytest

from tests.helpers.simulated_clock import skip_waits


@pytest.fixture
async def simulated_clock() -> None:
    skip_waits(asyncio.get_running_loop())
