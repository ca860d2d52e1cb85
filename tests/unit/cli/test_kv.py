"""`bft kv` without a running cluster; tests/integration and tests/e2e cover the rest."""

import json

import pytest

from bft.cli.calls import entry_document
from bft.client import Entry
from bft.common.config import load_cluster
from bft.errors import ExitCode


def assert_one_line(err: str) -> None:
    assert err.startswith("error: ")
    assert err.count("\n") == 1


def test_an_unreachable_cluster_produces_a_progress_line_and_then_one_error(bft, cluster):
    """The timeout is shorter than the usual delay before connecting is reported as slow."""
    result = bft("kv", "get", "x", "--cluster", cluster, "--timeout", "1", "--json")
    assert (result.code, json.loads(result.out)["code"]) == (ExitCode.UNAVAILABLE, "unavailable")
    trying, error = result.err.split("\n", 1)
    assert trying.startswith("trying to reach cluster acme")
    assert all(str(replica.client) in trying for replica in load_cluster(cluster).replicas)
    assert "Connection refused" in trying
    assert_one_line(error)
    assert "connected to 0 of 4 replicas: " in error


def test_a_missing_cluster_directory_produces_a_one_line_error(bft, tmp_path):
    result = bft("kv", "get", "x", "--cluster", tmp_path / "none")
    assert result.code == ExitCode.ENVIRONMENT
    assert_one_line(result.err)


def test_the_missing_identity_error_explains_how_to_create_one(bft, cluster):
    result = bft("kv", "get", "x", "--cluster", cluster, "--as", "nobody")
    assert result.code == ExitCode.ENVIRONMENT
    assert_one_line(result.err)
    assert "bft ca issue" in result.err


def test_the_identity_can_be_set_in_the_environment(bft, cluster, monkeypatch):
    monkeypatch.setenv("BFT_AS", "nobody")
    assert f"`bft ca issue {cluster} nobody`" in bft("kv", "get", "x", "--cluster", cluster).err


def test_the_missing_default_identity_error_lists_the_existing_identities(bft, cluster):
    """docs/operating/deploy.md copies only clients/alice to the client's machine."""
    (cluster / "clients" / "default").rename(cluster / "clients" / "alice")
    result = bft("kv", "get", "x", "--cluster", cluster)
    assert_one_line(result.err)
    assert "existing identities (admin, alice" in result.err


@pytest.mark.parametrize(
    "options", [("put", "x", "1", "--receipt"), ("get", "x", "--consistency", "stale", "--proof")], ids=["put", "get"]
)
@pytest.mark.parametrize("place", ["", ".", "none/file"])
def test_an_unwritable_output_path_fails_before_the_cluster_is_contacted(bft, cluster, options, place):
    result = bft("kv", *options, place, "--cluster", cluster, "--timeout", "0.2")
    assert result.code == ExitCode.ENVIRONMENT  # a call to the cluster would have failed with "no answer"
    assert_one_line(result.err)


def test_the_cluster_can_be_set_in_the_environment(bft, cluster, monkeypatch):
    monkeypatch.setenv("BFT_CLUSTER", str(cluster))
    result = bft("kv", "get", "x", "--timeout", "0.2")
    assert result.code == ExitCode.UNAVAILABLE


def test_omitting_the_cluster_is_a_usage_error(bft, monkeypatch):
    monkeypatch.delenv("BFT_CLUSTER", raising=False)
    result = bft("kv", "get", "x")
    assert result.code == ExitCode.USAGE
    assert_one_line(result.err)
    assert "--cluster" in result.err


@pytest.mark.parametrize(
    "options",
    [(), ("--expect", "a"), ("--new", "b"), ("--expect", "a", "--expect-absent", "--new", "b"),
     ("--expect", "a", "--new", "b", "--delete")],
)  # fmt: skip
def test_compare_and_swap_requires_exactly_one_expected_and_one_new_value(bft, cluster, options):
    result = bft("kv", "cas", "x", *options, "--cluster", cluster)
    assert result.code == ExitCode.USAGE
    assert_one_line(result.err)


def test_binary_values_are_base64_encoded_in_json():
    shown = entry_document(b"k", Entry(value=b"\xff\x00", mod_revision=3, create_revision=2, version=1))
    assert json.loads(json.dumps(shown)) == {
        "key": "k", "value_base64": "/wA=", "mod_revision": 3, "create_revision": 2, "version": 1,
    }  # fmt: skip


@pytest.mark.parametrize(
    ("options", "says"),
    [
        ((), "at least one --then or --else"),
        (("--if", "exits k", "--then", "get k"), "expected one of exists"),
        (("--if", "value k <= 1", "--then", "get k"), "relation '<='"),
        (("--if", "mod k == x", "--then", "get k"), "invalid literal"),
        (("--then", "put k"), "expected one of put"),
        (("--then", "put k v ttl=soon"), "expected a duration"),
        (("--then", "put k 'v"), "No closing quotation"),
        (("--if", "exists k everywhere", "--then", "get k"), "followed by prefix or end=END"),
        (("--then", "put k v lease=mine"), "invalid literal"),
        (("--then", "range a b limit=1001"), "a limit between 0 and 1000"),
        (("--then", "txn --if 'exists k'"), "at least one --then or --else"),
        (("--then", "txn --then get k"), "each with one quoted argument"),
    ],
)
def test_an_invalid_transaction_produces_a_one_line_error(bft, cluster, options, says):
    result = bft("kv", "txn", *options, "--cluster", cluster)
    assert result.code == ExitCode.USAGE
    assert_one_line(result.err)
    assert says in result.err


@pytest.mark.parametrize(
    ("options", "code"),
    [((), 7), (("a", "--hex", "00"), 2), (("--hex", "0"), 2), (("--file", "/nowhere/at/all"), 4), (("a",), 7)],
)
def test_a_failed_call_produces_a_one_line_error(bft, cluster, options, code):
    result = bft("call", *options, "--cluster", cluster, "--timeout", "0.05")  # too short for a progress message
    assert result.code == code
    assert_one_line(result.err)


def test_a_stale_read_cannot_specify_a_revision(bft, cluster):
    result = bft("kv", "get", "x", "--consistency", "stale", "--revision", "2", "--cluster", cluster)
    assert result.code == ExitCode.USAGE
    assert_one_line(result.err)


def test_watch_rejects_a_prefix_combined_with_a_key(bft, cluster):
    result = bft("kv", "watch", "a", "--key", "b", "--cluster", cluster)
    assert result.code == ExitCode.USAGE
    assert_one_line(result.err)
    assert bft("kv", "watch", "a", "--cluster", cluster, "--timeout", "0.2").code == ExitCode.UNAVAILABLE


@pytest.mark.parametrize(
    "command",
    [
        ("get", "x", "--timeout", "nan"), ("watch", "--timeout", "nan"), ("put", "x", "1", "--ttl", "nan"),
        ("get", "x", "--consistency", "stale", "--max-age", "nan"), ("watch", "--since", str(1 << 64)),
        ("lease", "renew", "0"), ("put", "x", "1", "--lease", str(1 << 63)), ("range", "--revision", "0"),
    ],
)  # fmt: skip
def test_nan_and_out_of_range_numbers_produce_a_one_line_error(bft, cluster, command):
    result = bft("kv", *command, "--cluster", cluster)
    assert result.code == ExitCode.USAGE
    assert_one_line(result.err)


@pytest.mark.parametrize(
    ("typed", "offered"),
    [
        ("bft ", ["cluster", "replica", "kv", "call"]),
        ("bft kv wa", ["watch"]),
        ("bft kv get x --cons", ["--consistency"]),
        ("bft kv get x --consistency l", ["linearizable"]),
        ("bft kv txn --", ["--if", "--then", "--else", "--receipt", "--json"]),
    ],
)
def test_shell_completion_offers_commands_options_and_values(bft, capfd, monkeypatch, typed, offered):
    monkeypatch.setenv("_BFT_COMPLETE", "bash_complete")
    monkeypatch.setenv("COMP_WORDS", typed)
    monkeypatch.setenv("COMP_CWORD", str(typed.count(" ")))
    with pytest.raises(SystemExit):
        bft()
    completed = [line.partition(",")[2] for line in capfd.readouterr().out.splitlines()]
    assert set(offered) <= set(completed)


@pytest.mark.parametrize("words", [("temperature", "-5"), ("-5", "-.5"), ("--", "temperature", "-x")], ids=" ".join)
def test_a_negative_number_is_not_parsed_as_an_option(bft, cluster, words):
    result = bft("kv", "put", "--cluster", cluster, "--timeout", "0.1", *words)
    assert result.code == ExitCode.UNAVAILABLE


def test_an_unknown_option_error_suggests_the_double_dash_separator(bft, cluster):
    result = bft("kv", "put", "temperature", "-x", "--cluster", cluster)
    assert result.code == ExitCode.USAGE
    assert "after `--`" in result.err


def test_a_misspelled_option_produces_a_did_you_mean_suggestion(bft, cluster):
    result = bft("kv", "put", "greeting", "hello", "--tll", "5", "--cluster", cluster)
    assert result.err == "error: No such option '--tll'. Did you mean '--ttl'? (see bft kv put --help)\n"


def test_the_missing_cluster_error_mentions_the_option_and_the_environment_variable(bft, monkeypatch):
    monkeypatch.delenv("BFT_CLUSTER", raising=False)
    result = bft("kv", "get", "greeting")
    assert result.code == ExitCode.USAGE
    assert "'--cluster': pass it, or set BFT_CLUSTER" in result.err
