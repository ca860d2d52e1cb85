"""Commands suggested in messages include the user's own directory."""

from pathlib import Path

import pytest

from bft.cli import main
from bft.cli.hints import Hints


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
