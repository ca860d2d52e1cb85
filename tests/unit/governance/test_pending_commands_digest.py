"""An approval signs a proposal's digest, so the digest binds everything that the administrator was shown."""

from dataclasses import replace

import pytest

from bft.governance.pending_commands import CommandKind, PendingCommand
from bft.protocol.rules.limits import COMMAND_BYTES_MAX

SHOWN = PendingCommand("north", 1, 9, CommandKind.POLICY, bytes(COMMAND_BYTES_MAX))


@pytest.mark.parametrize(
    "change",
    [
        {"kind": CommandKind.MEMBERS},
        {"reason": b"why"},
        {"policy": b"rights"},
        {"command": b"x" + SHOWN.command[1:]},
        {"command": SHOWN.command[:-1] + b"x"},
        {"proposer": "south"},
        {"since_ns": 2},
        {"until_ns": 10},
    ],
    ids=["kind", "reason", "policy", "first byte", "last byte", "proposer", "beginning", "time limit"],
)
def test_proposals_that_differ_in_one_part_have_different_digests(change):
    assert replace(SHOWN, **change).digest != SHOWN.digest
