"""The description that an administrator sees before signing."""

import pytest

from bft.errors import ExitCode
from bft.governance.access_control import encode_access_command
from bft.governance.administrators import Administrators, AdmittedClient, encode_admission
from bft.governance.pending_commands import PendingCommand
from bft.ops.descriptions import changes, describe_proposal, exact_command, state
from bft.protocol.messages import RequestKind

HOUR_NS = 3600 * 10**9


def proposal(kind: RequestKind, command: bytes) -> PendingCommand:
    return PendingCommand(kind, command, "north", 0, 50 * HOUR_NS)


@pytest.mark.parametrize("kind", [RequestKind.RIGHTS, RequestKind.ADMISSION, RequestKind.UPGRADE])
@pytest.mark.parametrize("command", [b"", b"\xff", b"\x1b[2J", b"\x91\xa5\x1b[2Jx", bytes(40)])
def test_an_unreadable_command_is_named_as_such_and_steers_no_terminal(kind: RequestKind, command: bytes) -> None:
    made = proposal(kind, command)
    assert (describe_proposal(made) + exact_command(made)).isprintable()


def test_what_a_long_key_hides_is_shown_too() -> None:
    start, end = b"offer/" + b"x" * 100 + b"a", b"offer/" + b"x" * 100 + b"b"
    made = proposal(RequestKind.RIGHTS, encode_access_command("grant-permission", "east", "write", start, end))
    assert start.decode() not in describe_proposal(made)
    assert start.decode() in exact_command(made)
    assert end.decode() in exact_command(made)


def test_a_clients_whole_key_is_shown() -> None:
    made = proposal(RequestKind.ADMISSION, encode_admission("admit", "east", bytes(range(32)), False))
    assert describe_proposal(made) == f"admit the client east with the key {bytes(range(32)).hex()}"


def test_the_audit_trail_says_who_took_the_place_of_the_ca_and_who_stayed() -> None:
    key = bytes(range(32))
    command = encode_admission("administrators", 1, [["north", key]], [["east", bytes(32), False]])
    assert describe_proposal(proposal(RequestKind.ADMISSION, command)) == (
        f"let 1 of these administrators decide in place of the CA: north with the key {key.hex()}; "
        "these clients stay: east"
    )


def test_another_key_does_not_hide_among_many_names() -> None:
    """Nor another threshold, or an administrator that is left out."""
    keys = {name: bytes((place,)) * 32 for place, name in enumerate(("north", "south", "west", "east"))}
    now = Administrators.of(2, keys, {"shop": AdmittedClient(b"s" * 32, False)})
    after = {**keys, "south": b"x" * 32, "upland": b"u" * 32}
    del after["west"]
    command = encode_admission("administrators", 1, [*after.items()])
    assert changes(proposal(RequestKind.ADMISSION, command), now) == [
        "it takes 1 and not 2",
        "west decides no more",
        "upland is new",
        "south has another key",
    ]
    again = encode_admission("admit", "shop", b"t" * 32, False)
    assert changes(proposal(RequestKind.ADMISSION, again), now) == [
        "shop has another key, and the current key loses access"
    ]
    assert changes(proposal(RequestKind.ADMISSION, b"\xff"), now) == []


def test_a_proposal_tells_what_it_waits_for() -> None:
    deciding = Administrators.of(2, {"north": bytes(32), "south": bytes(31) + b"s"})
    made = proposal(RequestKind.RIGHTS, encode_access_command("enable"))
    assert state(made, 0, deciding) == "needs 2 more, within 2 days"
    assert state(made, 51 * HOUR_NS, deciding) == "not approved in time"


def test_administrators_who_could_never_decide_make_no_cluster(bft, tmp_path) -> None:
    for names, threshold in (("north,south", "3"), ("north,north", "2"), ("north,", "1")):
        result = bft("cluster", "init", tmp_path / "trade", "--admins", names, "--threshold", threshold)
        assert result.code == ExitCode.CONFIGURATION
        assert result.err.count("\n") == 1
        assert not (tmp_path / "trade").exists()


def test_the_ca_names_only_administrators_that_it_certified_and_a_threshold_that_they_reach(bft, tmp_path) -> None:
    cluster = tmp_path / "trade"
    bft("cluster", "init", cluster)
    bft("ca", "issue", cluster, "north", "--admin")
    for names, threshold in ((("north", "south"), 1), (("north", "default"), 1), (("north", "north"), 2)):
        result = bft("cluster", "administrators", cluster, *names, "--threshold", str(threshold), "--yes")
        assert result.code == ExitCode.CONFIGURATION
        assert result.err.count("\n") == 1


def test_where_several_administrators_decide_already_the_ca_names_none(bft, tmp_path) -> None:
    bft("cluster", "init", tmp_path / "trade", "--admins", "north,south,west")
    result = bft("cluster", "administrators", tmp_path / "trade", "north", "--yes")
    assert result.code == ExitCode.CONFIGURATION
    assert "bft propose administrators" in result.err


def test_a_threshold_that_needs_everybody_is_pointed_out(bft, tmp_path) -> None:
    made = bft("cluster", "init", tmp_path / "trade", "--admins", "north,south,west", "--threshold", "3")
    assert made.code == ExitCode.OK
    assert "one lost key would end all changes" in made.out
