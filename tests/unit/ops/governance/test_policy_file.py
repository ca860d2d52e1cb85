"""A policy file applies only to the revision that it names."""

from unittest.mock import AsyncMock

import pytest

from bft.errors import ConfigurationError
from bft.governance.policy import Policy, PolicyChange
from bft.ops.governance.policy_file import change_from_file

IN_FORCE = Policy([("access-control",)], 2)


async def change_by(path, first_line: str) -> PolicyChange:
    path.write_text(f"{first_line}\naccess_control = false\n")
    return (await change_from_file(path, AsyncMock(policy=AsyncMock(return_value=IN_FORCE))))[1]


async def test_a_file_for_the_current_revision_yields_its_policy_changes(tmp_path):
    assert await change_by(tmp_path / "file", "revision = 2") == PolicyChange(2, IN_FORCE.rules, ())


@pytest.mark.parametrize("line", ["", "revision = 1", "revision = 3"])
async def test_a_file_of_any_other_revision_is_refused(tmp_path, line):
    with pytest.raises(ConfigurationError, match=r"but revision 2 is in force.*write `revision = 2`"):
        await change_by(tmp_path / "file", line)


@pytest.mark.parametrize("value", ["-1", "true", '"2"', "2.0", str(1 << 70)])
async def test_a_non_numeric_revision_is_reported(tmp_path, value):
    with pytest.raises(ConfigurationError, match='"revision" must be'):
        await change_by(tmp_path / "file", f"revision = {value}")
