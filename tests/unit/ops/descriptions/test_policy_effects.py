"""A policy change shows who gains access to whose keys, with the dangerous effects first."""

from collections.abc import Sequence

import pytest
from hypothesis import given
from hypothesis import strategies as st

from bft.common.proofs.changes import MemberChange
from bft.governance.pending_commands import CommandKind, PendingCommand
from bft.governance.policy import Policy, PolicyChange, Rule
from bft.ops.descriptions.commands import summary
from bft.ops.descriptions.policy_effects import policy_effects
from bft.ops.founding.first_policy import default_policy
from bft.ops.governance.membership import _policy_after
from tests.helpers.execution.consortium import FOUR, card, founded

MEMBERS = sorted(FOUR)
DEFAULT = default_policy(MEMBERS, ["*"])
OPEN_RANGE = ("permit", "of-east", "readwrite", b"east/archive/", None)
JOURNAL = "MAY READ THE WHOLE JOURNAL: every past change, including deleted values and every member's requests"
EASTS_QUOTA = next(rule for rule in DEFAULT.rules if rule[:2] == ("quota", b"east/"))


def change_of(*added: Rule, removed: Sequence[Rule] = (), now: Policy = DEFAULT) -> PolicyChange:
    return now.change_to(Policy([*[rule for rule in now.rules if rule not in removed], *added]))


def effects(*added: Rule, removed: Sequence[Rule] = (), now: Policy = DEFAULT) -> list[str]:
    return policy_effects(now, change_of(*added, removed=removed, now=now), MEMBERS)


def shown(kind: CommandKind, command: bytes, policy: Policy = DEFAULT) -> list[str]:
    proposal = PendingCommand("east", 0, 1, kind, command, {"east": b""})
    return summary(proposal, 0, founded(*FOUR, threshold=3), policy).split("\n")


def test_an_open_ended_range_lists_the_members_whose_keys_it_covers():
    lines = shown(CommandKind.POLICY, change_of(OPEN_RANGE).encode())
    assert lines[2].endswith('may read and write all keys from "east/archive/" TO THE LAST KEY')
    assert lines[-1].startswith("  effects:   east/* MAY READ AND WRITE KEYS OF north, south, west: ")


def test_granting_a_role_shows_its_existing_permissions():
    assert effects(("grant", "east/bob", "of-north")) == [
        'east/bob MAY READ AND WRITE KEYS OF north: "north/*"',
        "east/bob gets the role of-north",
    ]


def test_the_first_role_of_a_name_shows_that_it_opens_a_closed_service():
    now = Policy([*default_policy(MEMBERS).rules, ("role", "use-service"), ("role", "idle")])
    assert "east/bob MAY CALL the operations that require no role" in effects(("grant", "east/bob", "idle"), now=now)
    assert effects(("grant", "east/admin", "idle"), now=now) == ["east/admin gets the role idle"]
    reading = effects(("read-table", "idle", "*"), ("grant", "east/bob", "idle"), now=now)
    assert not any("MAY CALL" in effect for effect in reading)


def test_adding_a_permission_shows_all_existing_holders_of_the_role():
    now = Policy([*DEFAULT.rules, ("role", "idle"), ("grant", "west/x", "idle"), ("grant", "south/y", "idle")])
    assert effects(("permit", "idle", "write", b"north/price", b"north/price\0"), now=now) == [
        'south/y MAY WRITE KEYS OF north: "north/price"',
        'west/x MAY WRITE KEYS OF north: "north/price"',
    ]


def test_a_key_outside_all_member_prefixes_belongs_to_its_permitted_writers():
    now = Policy([*DEFAULT.rules, ("permit", "of-north", "write", b"order/", b"order0")])
    assert effects(("permit", "of-east", "read", b"order/", b"order0"), now=now) == [
        'east/* MAY READ KEYS OF north: "order/*"'
    ]


def test_the_dangerous_effects_come_first():
    found = effects(
        ("permit", "of-east", "write", b"a", b"a\0"),
        ("permit", "of-north", "read", b"west/", b"west0"),
        ("permit", "of-south", "write", b"west/", b"west0"),
        ("grant", "west/admin", "root"),
        ("quota", b"north/x", None, 0),
        removed=[EASTS_QUOTA],
    )
    assert found == [
        "west/admin BECOMES ROOT: it may read and write all keys, and has every role",
        'south/* MAY WRITE KEYS OF west: "west/*"',
        'north/* MAY READ KEYS OF west: "west/*"',
        'A LIMIT IS SWITCHED OFF: the quota of "east/*" (keys of east) goes from 200 MiB to none',
        'the quota of "north/x*" (keys of north) goes from none to 0 keys',
        'east/* may write "a"',
    ]


def test_switching_access_control_off_is_the_first_effect():
    assert effects(removed=[("access-control",), EASTS_QUOTA])[0].startswith("ACCESS CONTROL IS SWITCHED OFF")


def test_switching_access_control_on_shows_the_grants_that_were_made_meanwhile():
    now = Policy([("grant", "west/x", "root")])
    assert effects(("access-control",), now=now)[0].startswith("west/x BECOMES ROOT")


def test_replacing_a_size_quota_with_a_key_quota_reports_the_lost_limit():
    assert effects(("quota", b"east/", None, 9), removed=[EASTS_QUOTA])[0].startswith("A LIMIT IS SWITCHED OFF")


def test_a_limit_that_falls_back_to_the_default_is_shown():
    now = Policy([("access-control",), ("store-limit", 1 << 40)])
    assert effects(removed=[("store-limit", 1 << 40)], now=now) == ["the limit of the store goes from 1 TiB to 2 GiB"]


def test_a_client_that_keeps_a_permission_its_member_loses_is_reported():
    found = effects(("grant", "east/x", "of-east"), removed=[("grant", "east/*", "of-east")])
    assert 'east/* loses the right to read and write "east/*"' in found
    assert 'east/x keeps the right to read and write "east/*"' in found


def test_a_grant_to_a_future_member_is_shown():
    assert effects(("grant", "centre/*", "root"))[0].startswith("centre/*, once centre is a member, BECOMES ROOT")


def test_an_admission_shows_permissions_already_granted_to_the_new_member():
    policy = Policy([*DEFAULT.rules, ("grant", "centre/x", "root")])
    lines = shown(CommandKind.MEMBERS, MemberChange(3, card=card("centre", "r4")).encode(), policy)
    assert "centre/x BECOMES ROOT" in lines[-1]


def test_new_journal_access_is_listed_before_access_to_other_members_keys():
    assert effects(OPEN_RANGE, ("read-journal", "west/x"))[0] == f"west/x {JOURNAL}"


def test_disabling_access_control_lets_all_administrators_read_the_journal():
    assert effects(removed=[("access-control",)])[1] == f"every administrator {JOURNAL}"


def test_journal_access_is_shown_when_granted_and_when_it_takes_effect():
    reader = ("read-journal", "west/x")
    assert f"once access control is on, west/x {JOURNAL}" in effects(reader, now=Policy())
    assert effects(("access-control",), now=Policy([reader]))[0] == f"west/x {JOURNAL}"


def test_a_client_that_keeps_journal_access_its_member_loses_is_reported():
    everybody = ("read-journal", "west/*")
    assert effects(("read-journal", "west/x"), removed=[everybody], now=Policy([*DEFAULT.rules, everybody])) == [
        "west/* loses the right to read the whole journal",
        "west/x keeps the right to read the whole journal",
    ]


@pytest.mark.parametrize(
    ("rules", "who"),
    [([*DEFAULT.rules, ("read-journal", "centre/x")], "centre/x"), ([], "every administrator of centre")],
)
def test_an_admission_shows_that_the_newcomer_may_read_the_journal(rules, who):
    lines = shown(CommandKind.MEMBERS, MemberChange(3, card=card("centre", "r4")).encode(), Policy(rules))
    assert lines[-1].endswith(f"by the policy in force, {who} {JOURNAL}")


def test_a_departing_members_journal_access_is_removed():
    now = Policy([*DEFAULT.rules, *[("read-journal", name) for name in ("west/*", "west/x", "east/x")]])
    assert _policy_after(MemberChange(3, leaves="west"), now, MEMBERS).journal_readers == {"east/x"}


def test_many_harmless_ranges_cannot_hide_an_affected_member():
    harmless = [("permit", "of-east", "write", b"a%04d" % n, b"a%04d\0" % n) for n in range(2000)]
    (line,) = effects(*harmless, ("permit", "of-east", "write", b"west/p", b"west/p\0"))
    assert line.startswith("east/* MAY WRITE KEYS OF west: ")
    assert line.endswith('"a0007", and 1993 more ranges')


@pytest.mark.parametrize(("revision", "beginning"), [(0, "none, because the policy has changed"), (2, "UNKNOWN")])
def test_only_a_change_for_an_outdated_revision_is_reported_as_harmless(revision, beginning):
    (line,) = policy_effects(Policy(DEFAULT.rules, 1), PolicyChange(revision, (), (OPEN_RANGE,)), MEMBERS)
    assert line.startswith(beginning)


BOUNDS = sorted([b"", b"a", b"east/", b"east/p", b"east0", b"north/", b"north/p", b"north/p\0", b"north0", b"\xff"])
NAMES = ["east/*", "east/x", "north/*", "north/y"]
RULES = st.lists(
    st.tuples(st.just("grant"), st.sampled_from(NAMES), st.sampled_from(["a", "b"]))
    | st.tuples(
        st.just("permit"),
        st.sampled_from(["a", "b"]),
        st.sampled_from(["read", "write", "readwrite"]),
        st.sampled_from(BOUNDS),
        st.sampled_from([*BOUNDS, None]),
    ).filter(lambda rule: rule[4] is None or rule[3] < rule[4]),
    max_size=8,
).map(lambda rules: Policy([("access-control",), ("role", "a"), ("role", "b"), *rules]))


@given(now=RULES, after=RULES)
def test_every_new_permission_on_another_members_keys_is_shown(now: Policy, after: Policy):
    lines = [line.partition(": ")[0] for line in policy_effects(now, now.change_to(after), MEMBERS)]
    for name, owner in (("east/x", "north"), ("east/z", "north"), ("north/y", "east")):
        before, then = now.of(name), after.of(name)
        assert before is not None
        assert then is not None
        about = [line for line in lines if line.startswith((f"{name} MAY", f"{name[:-1]}* MAY"))]
        for access in ("read", "write"):
            keys = [(key, key + b"\0") for key in BOUNDS if key.startswith(f"{owner}/".encode())]
            if any(then.may(access, *key) and not before.may(access, *key) for key in keys):
                assert any(access.upper() in line and owner in line.partition(" OF ")[2] for line in about)


READERS = st.lists(st.sampled_from([("access-control",), *[("read-journal", name) for name in NAMES]])).map(Policy)


@given(now=READERS, after=READERS)
def test_reported_journal_access_matches_what_the_replicas_would_newly_allow(now: Policy, after: Policy):
    lines = policy_effects(now, now.change_to(after), MEMBERS)
    for name in ("east/x", "east/z", "north/y"):
        had, has = (policy.enabled and policy.may_read_journal(name) for policy in (now, after))
        if not had:
            assert (f"{name} {JOURNAL}" in lines or f"{name[:-1]}* {JOURNAL}" in lines) == has
