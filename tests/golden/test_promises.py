"""How current code is compared with a release: it may add features, but not remove any or add requirements."""

import pytest

from tests.golden.promises import broken, from_text

RECORDED = """bft put = command
bft put <1> = takes a string; required
bft put --ttl = takes a number; from 1 to 60; optional
"""


def changes(old: str, new: str) -> list[str]:
    assert old in RECORDED
    return list(broken(from_text(RECORDED), from_text(RECORDED.replace(old, new))))


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("command\n", "command\nbft put --fast = flag; optional\n"),
        ("command\n", "command\nbft get = command\nbft get <1> = required\n"),
        ("optional", "optional; variable BFT_TTL"),
        ("required", "optional"),
        ("from 1 to 60", "from 0 to inf"),
        ("from 1 to 60; ", ""),
    ],
)
def test_a_change_that_keeps_old_programs_working_is_allowed(old: str, new: str) -> None:
    assert changes(old, new) == []


@pytest.mark.parametrize(
    ("old", "new", "said"),
    [
        ("--ttl", "--expiry", "`bft put --ttl` no longer exists"),
        ("bft put", "bft set", "`bft put` no longer exists"),
        ("a number", "an integer", "is now [takes an integer;"),
        ("optional", "required", "60; required]"),
        ("from 1 to 60", "from 1 to 59", "from 1 to 59"),
        ("command\n", "command\nbft put --owner = required\n", "`bft put --owner` is new and required"),
    ],
)
def test_a_change_that_breaks_old_programs_is_reported_once(old: str, new: str, said: str) -> None:
    (change,) = changes(old, new)
    assert said in change
