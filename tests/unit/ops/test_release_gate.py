"""The tools approve a new release only once version 4 of execution is in force."""

import pytest

from bft.common.config.cluster import KEY_VALUE
from bft.governance.releases import ReleaseCommand
from bft.governance.versions import Versions
from bft.ops.releases import premature
from tests.helpers.status.reports import down, up


@pytest.mark.parametrize(
    ("code", "reported", "is_refused"),
    [("new", "4444", False), ("new", "3333", True), ("new", "3334", True), ("old", "3333", False), ("new", "4", True)],
)
def test_only_the_release_in_force_is_approved_before_version_4(code: str, reported: str, *, is_refused: bool) -> None:
    seen = [down(replica) for replica in range(4)]
    for replica, version in enumerate(reported):
        execution = {"active": f"{version}.1", "known": "4.1"}
        seen[replica] = up(replica, release={"is_bound": True}, approved_code="old", execution=execution)
    assert bool(premature(ReleaseCommand(Versions(4, 1), code, b"", b""), KEY_VALUE, seen)) == is_refused
