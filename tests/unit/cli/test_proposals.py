"""What an administrator sees before signing, and how a proposal is identified."""

from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from bft.common.config import ClusterConfig
from bft.common.config.cards import Card
from bft.common.proofs.changes import MemberChange
from bft.errors import BftError, ExitCode, InvalidArgument
from bft.governance.pending_commands import CommandKind, PendingCommand
from bft.governance.policy import Policy
from bft.ops.descriptions.commands import identifier, state, summary
from bft.ops.founding.new_cluster import Terms, configuration
from bft.ops.governance.approvals import Administrator

HOUR_NS = 3600 * 10**9


@pytest.fixture
def trade(cards: list[str]) -> ClusterConfig:
    return configuration([Card.load(Path(card)) for card in cards], Terms())


def proposal(kind: CommandKind = CommandKind.UPGRADE, command: bytes = b"1.2") -> PendingCommand:
    return PendingCommand("north", 0, 50 * HOUR_NS, kind, command, {"north": b""})


def permitting(start: bytes, end: bytes) -> PendingCommand:
    wanted = Policy([("role", "east"), ("permit", "east", "write", start, end)])
    return proposal(CommandKind.POLICY, Policy().change_to(wanted).encode())


def test_an_upgrade_proposal_warns_that_it_is_irreversible(trade):
    assert "IRREVERSIBLE: a switch to version 1.2 " in summary(proposal(), 0, trade, Policy())


def test_long_keys_in_a_proposal_are_shown_in_full(trade):
    start, end = b"offer/" + b"x" * 100 + b"a", b"offer/" + b"x" * 100 + b"c"
    shown = summary(permitting(start, end), 0, trade, Policy())
    assert start.decode() in shown
    assert end.decode() in shown


def test_a_key_in_a_proposal_cannot_inject_control_codes_or_lines(trade):
    lines = summary(permitting(b"\x1b[2J\n  state: applied", b"\xff"), 0, trade, Policy()).split("\n")
    assert all(line.isprintable() for line in lines)
    assert len(lines) == len(summary(permitting(b"a", b"c"), 0, trade, Policy()).split("\n"))


def test_a_new_member_is_shown_with_every_key_and_address(trade):
    card = Card.load(Path("fifth/fifth.card"))
    shown = summary(proposal(CommandKind.MEMBERS, MemberChange(3, card=card).encode()), 0, trade, Policy())
    keys = (card.member.administrator, card.member.authorities[0].public_raw, card.replicas[0].public_key)
    assert all(key.hex() in shown for key in keys)
    assert all(
        word in shown for word in (card.fingerprint, "fifth joins", "replica 4 of fifth at 127.0.0.1:5 is added")
    )


def test_a_proposal_highlights_a_changed_voting_key_or_threshold(bft, trade):
    bft("member", "init", "impostor", "--name", "south", "--base-port", "2")
    change = MemberChange(1, card=Card.load(Path("impostor/south.card")))
    shown = summary(proposal(CommandKind.MEMBERS, change.encode()), 0, trade, Policy())
    assert "ANOTHER KEY VOTES for south" in shown
    assert "require 1 members instead of 3" in shown
    assert "RISK: with a threshold of 1" in shown


def test_a_proposal_warns_about_a_threshold_requiring_all_members(trade):
    assert "lost key would block" in summary(
        proposal(CommandKind.MEMBERS, MemberChange(4).encode()), 0, trade, Policy()
    )


def test_a_proposal_shows_its_missing_approvals_and_its_deadline(trade):
    assert state(proposal(), 0, trade) == "needs 2 more, until 1970-01-03 02:00:00 UTC"
    assert state(proposal(), 51 * HOUR_NS, trade) == "not approved in time"


def test_approve_yes_requires_explicit_proposal_ids(bft, cluster):
    result = bft("approve", "--yes", "--cluster", cluster)
    assert result.code == ExitCode.USAGE
    assert "--yes requires the ids" in result.err


async def test_proposal_lookup_requires_the_full_id_of_an_open_proposal():
    wanted = proposal()
    found = [replace(wanted, command=b"2.1"), wanted]
    own = AsyncMock()
    own.admin.proposals.return_value = 0, found
    assert await Administrator.open_proposals(own, [identifier(wanted)]) == [wanted]
    for length in (0, 8, 39):
        with pytest.raises(InvalidArgument, match="all 40 digits"):
            await Administrator.open_proposals(own, [identifier(wanted)[:length]])
    own.admin.proposals.return_value = 51 * HOUR_NS, found
    with pytest.raises(BftError, match="is no longer open"):
        await Administrator.open_proposals(own, [identifier(wanted)])


def test_an_invalid_policy_is_rejected_before_the_cluster_is_contacted(bft, cluster):
    (cluster / "policy.toml").write_text('access_control = true\n[grants]\nalice = ["no-such-role"]\n')
    result = bft("policy", "apply", cluster / "policy.toml", "--cluster", cluster)
    assert result.code == ExitCode.CONFIGURATION
    assert "no-such-role" in result.err
