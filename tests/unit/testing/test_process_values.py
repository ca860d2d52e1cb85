"""The harness warns of values that differ between replicas, or are the same for all clients, without failing a call."""

import warnings

import pytest

from bft.common.releases.importer import loaded
from bft.common.releases.release import Release
from bft.testing import ServiceHarness

SOURCE = """
import os, random, uuid
from datetime import UTC, datetime
from bft.service import Context, Record, Service, operation
{before}
class Desk(Service):
    @operation
    def go(self, ctx: Context) -> str:
        return str({result})
"""


def warnings_for(before: str, result: str) -> str:
    release = Release.of_files("desk", {b"": SOURCE.format(before=before, result=result).encode()})
    with loaded("desk:Desk", release) as code, warnings.catch_warnings(record=True, action="always") as caught:
        ServiceHarness(code.cls()).call(b'["go",{}]')
    return "\n".join([str(each.message) for each in caught])


@pytest.mark.parametrize(
    ("before", "result", "named"),
    [
        ("START = datetime.now(UTC)", "START", "datetime.now(UTC)"),
        ("HOME = os.getenv('HOME')", "HOME", "os.getenv('HOME')"),
        ("class Row(Record):\n    id: uuid.UUID = uuid.uuid4()", "Row()", "uuid.uuid4()"),
        ("def pick(luck=random.random()): return luck", "pick()", "random.random()"),
        ("", "','.join({'a', 'b'})", "`sorted`"),
    ],
)
def test_a_value_that_no_call_can_reveal_gets_a_warning(before, result, named):
    assert named in warnings_for(before, result)


@pytest.mark.parametrize(
    ("before", "result"),
    [("ONLY_FOR_TESTS = datetime.now(UTC)", "1"), ("", "','.join(sorted({'a', 'b'}))")],
)
def test_a_harmless_value_gets_no_warning(before, result):
    assert warnings_for(before, result) == ""
