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
def test_a_hint_gets_the_directory_where_its_command_takes_it(hint, completed):
    hints = Hints(main.bft, Path("my cluster"), Path("my cluster/replica-1"))
    assert hints.complete(f"see `bft {hint}`, then go on") == f"see `bft {completed}`, then go on"


@pytest.mark.parametrize(
    "hint", ["doctor other", "proposals --cluster other", "cluster init", "rights", "replica run", "nonsense"]
)
def test_a_hint_stays_that_has_a_directory_or_takes_none_that_is_known(hint):
    assert Hints(main.bft, Path("mine")).complete(f"`bft {hint}`") == f"`bft {hint}`"


def test_an_error_names_the_directory_of_the_cluster_file_that_was_given(bft, cluster):
    spaced = cluster.rename(cluster.with_name("my cluster"))
    result = bft("kv", "get", "x", "--cluster", spaced / "cluster.toml", "--timeout", "0.05")
    assert f"`bft doctor '{spaced}'`" in result.err


def test_an_error_names_the_directory_that_was_given_as_an_operand(bft, cluster):
    assert f"`bft ca show {cluster}`" in bft("ca", "renew", cluster, "nobody").err
