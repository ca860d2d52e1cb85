"""Commands suggested in messages include the user's own directory."""

from pathlib import Path

import pytest

from bft.cli import main
from bft.cli.hints import Hints
from bft.client.identity import DEVELOPMENT_MARKER


@pytest.mark.parametrize(
    ("hint", "completed"),
    [
        ("doctor", "doctor 'my cluster'"),
        ("ca issue DIR alice --admin", "ca issue 'my cluster' alice --admin"),
        ("backup take --fresh", "backup take 'my cluster' --fresh"),
        ("proposals", "proposals --cluster 'my cluster'"),
        ("replica repair --force", "replica repair 'my cluster/replica-1' --force"),
    ],
)
def test_the_directory_is_inserted_where_the_suggested_command_expects_it(hint, completed):
    hints = Hints(main.bft, Path("my cluster"), Path("my cluster/replica-1"))
    assert hints.complete(f"see `bft {hint}`, then go on") == f"see `bft {completed}`, then go on"


@pytest.mark.parametrize(
    "hint", ["doctor other", "proposals --cluster other", "cluster init", "rights", "replica run", "nonsense"]
)
def test_a_hint_is_unchanged_if_no_directory_can_be_filled_in(hint):
    assert Hints(main.bft, Path("mine")).complete(f"`bft {hint}`") == f"`bft {hint}`"


def test_an_error_hint_uses_the_directory_containing_the_given_cluster_file(bft, cluster):
    spaced = cluster.rename(cluster.with_name("my cluster"))
    result = bft("kv", "get", "x", "--cluster", spaced / "cluster.toml", "--timeout", "0.05")
    assert f"`bft doctor '{spaced}'`" in result.err


def test_an_error_hint_uses_the_directory_given_as_an_argument(bft, cluster):
    assert f"`bft ca show {cluster}`" in bft("ca", "renew", cluster, "nobody").err


def test_a_new_certificate_comes_with_advice_only_if_no_initial_grant_covers_its_name(bft, cards):
    Path("policy.toml").write_text('access_control = true\n[grants]\n"north/*" = ["root"]\n')
    for member in ("north", "south"):
        assert bft("cluster", "found", member, *cards, "--policy", "policy.toml", "--anyway").code == 0
    assert bft("ca", "issue", "north", "alice").err == ""
    assert (
        "`bft policy grant south/bob --readwrite 'PREFIX*' --cluster south`" in bft("ca", "issue", "south", "bob").err
    )


@pytest.mark.parametrize(
    "advice",
    [
        "to allow a new lease, run `bft policy grant a --write 'P*'`, and for anything else `bft policy grant a root`",
        "grant it with `bft policy grant NAME --read '*'`",
        "raise the limit with `bft policy apply`",
        "to find the cause, run `bft doctor DIR` on the administrator's machine",
    ],
)
def test_no_advice_under_bft_dev_names_a_command_that_does_not_help_there(tmp_path, advice):
    (tmp_path / DEVELOPMENT_MARKER).touch()
    completed = Hints(main.bft, tmp_path).complete(advice)
    assert "policy file" in completed or "`bft dev`" in completed
    assert "`bft policy" not in completed
