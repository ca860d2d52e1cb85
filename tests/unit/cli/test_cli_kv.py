"""`bft kv` without a running cluster; tests/integration and tests/e2e cover the rest."""

import json

import pytest

from bft.cli.calls import as_line, entry_document
from bft.client import Entry
from bft.config import load_cluster
from bft.errors import ExitCode


def assert_one_line(err: str) -> None:
    assert err.startswith("error: ")
    assert err.count("\n") == 1


def test_a_cluster_that_is_down_gets_a_line_while_it_is_tried_then_one_error_and_exit_code_7(bft, cluster):
    """The timeout is shorter than the usual delay before connecting is reported as slow."""
    result = bft("kv", "get", "x", "--cluster", cluster, "--timeout", "1", "--json")
    assert (result.code, json.loads(result.out)["code"]) == (ExitCode.UNAVAILABLE, "unavailable")
    trying, error = result.err.split("\n", 1)
    assert trying.startswith("trying to reach cluster acme")
    assert all(str(replica.client) in trying for replica in load_cluster(cluster).replicas)
    assert "Connection refused" in trying
    assert_one_line(error)
    assert "connected to 0 of 4 replicas: " in error


def test_a_missing_cluster_is_one_line(bft, tmp_path):
    result = bft("kv", "get", "x", "--cluster", tmp_path / "none")
    assert result.code == ExitCode.ENVIRONMENT
    assert_one_line(result.err)


def test_a_missing_identity_is_one_line_that_says_how_to_make_it(bft, cluster):
    result = bft("kv", "get", "x", "--cluster", cluster, "--as", "nobody")
    assert result.code == ExitCode.ENVIRONMENT
    assert_one_line(result.err)
    assert "bft ca issue" in result.err


def test_the_identity_comes_from_the_environment_too(bft, cluster, monkeypatch):
    monkeypatch.setenv("BFT_AS", "nobody")
    assert f"`bft ca issue {cluster} nobody`" in bft("kv", "get", "x", "--cluster", cluster).err


def test_a_client_that_names_no_identity_is_told_which_one_it_has(bft, cluster):
    """docs/operating/deploy.md copies only clients/alice to the client's machine."""
    (cluster / "clients" / "default").rename(cluster / "clients" / "alice")
    result = bft("kv", "get", "x", "--cluster", cluster)
    assert_one_line(result.err)
    assert "existing identities (admin, alice" in result.err


@pytest.mark.parametrize(
    "options", [("put", "x", "1", "--receipt"), ("get", "x", "--consistency", "stale", "--proof")], ids=["put", "get"]
)
@pytest.mark.parametrize("place", ["", ".", "none/file"])
def test_where_no_file_can_be_made_nothing_is_asked(bft, cluster, options, place):
    result = bft("kv", *options, place, "--cluster", cluster, "--timeout", "0.2")
    assert result.code == ExitCode.ENVIRONMENT  # a call to the cluster would have failed with "no answer"
    assert_one_line(result.err)


def test_the_cluster_comes_from_the_environment_too(bft, cluster, monkeypatch):
    monkeypatch.setenv("BFT_CLUSTER", str(cluster))
    result = bft("kv", "get", "x", "--timeout", "0.2")
    assert result.code == ExitCode.UNAVAILABLE


def test_without_a_cluster_the_command_line_makes_no_sense(bft, monkeypatch):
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
def test_a_compare_and_swap_says_what_is_expected_and_what_is_new(bft, cluster, options):
    result = bft("kv", "cas", "x", *options, "--cluster", cluster)
    assert result.code == ExitCode.USAGE
    assert_one_line(result.err)


def test_what_is_not_text_is_base64_in_json():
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
        (("--then", "put k v ttl=soon"), "could not convert"),
        (("--then", "put k 'v"), "No closing quotation"),
        (("--if", "exists k everywhere", "--then", "get k"), "followed by prefix or end=END"),
        (("--then", "put k v lease=mine"), "invalid literal"),
        (("--then", "txn --if 'exists k'"), "at least one --then or --else"),
        (("--then", "txn --then get k"), "each with one quoted argument"),
    ],
)
def test_a_transaction_that_makes_no_sense_is_one_line(bft, cluster, options, says):
    result = bft("kv", "txn", *options, "--cluster", cluster)
    assert result.code == ExitCode.USAGE
    assert_one_line(result.err)
    assert says in result.err


@pytest.mark.parametrize(
    ("options", "code"),
    [((), 7), (("a", "--hex", "00"), 2), (("--hex", "0"), 2), (("--file", "/nowhere/at/all"), 4), (("a",), 7)],
)
def test_a_call_that_cannot_be_made_is_one_line(bft, cluster, options, code):
    result = bft("call", *options, "--cluster", cluster, "--timeout", "0.05")  # too short for a progress message
    assert result.code == code
    assert_one_line(result.err)


def test_a_stale_read_is_of_a_checkpoint_and_of_no_revision(bft, cluster):
    result = bft("kv", "get", "x", "--consistency", "stale", "--revision", "2", "--cluster", cluster)
    assert result.code == ExitCode.USAGE
    assert_one_line(result.err)


def test_a_watch_of_a_prefix_or_of_a_key(bft, cluster):
    result = bft("kv", "watch", "a", "--key", "b", "--cluster", cluster)
    assert result.code == ExitCode.USAGE
    assert_one_line(result.err)
    assert bft("kv", "watch", "a", "--cluster", cluster, "--timeout", "0.2").code == ExitCode.UNAVAILABLE


def test_what_steers_a_terminal_is_escaped_in_a_line():
    assert as_line("é\x1b[2J\n".encode() + b"\xff") == "é\\x1b[2J\\n\\xff"


@pytest.mark.parametrize(
    "command",
    [
        ("get", "x", "--timeout", "nan"), ("watch", "--timeout", "nan"), ("put", "x", "1", "--ttl", "nan"),
        ("get", "x", "--consistency", "stale", "--max-age", "nan"), ("watch", "--since", str(1 << 64)),
        ("lease", "renew", "0"), ("put", "x", "1", "--lease", str(1 << 63)), ("range", "--revision", "0"),
    ],
)  # fmt: skip
def test_what_is_no_number_or_none_of_64_bits_is_one_line(bft, cluster, command):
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
def test_shells_are_told_what_can_be_completed(bft, capfd, monkeypatch, typed, offered):
    monkeypatch.setenv("_BFT_COMPLETE", "bash_complete")
    monkeypatch.setenv("COMP_WORDS", typed)
    monkeypatch.setenv("COMP_CWORD", str(typed.count(" ")))
    with pytest.raises(SystemExit):
        bft()
    completed = [line.partition(",")[2] for line in capfd.readouterr().out.splitlines()]
    assert set(offered) <= set(completed)


@pytest.mark.parametrize("words", [("temperature", "-5"), ("-5", "-.5"), ("--", "temperature", "-x")], ids=" ".join)
def test_a_negative_number_is_a_word_and_no_option(bft, cluster, words):
    result = bft("kv", "put", "--cluster", cluster, "--timeout", "0.1", *words)
    assert result.code == ExitCode.UNAVAILABLE


def test_a_wrong_option_is_still_one_and_the_way_out_is_told(bft, cluster):
    result = bft("kv", "put", "temperature", "-x", "--cluster", cluster)
    assert result.code == ExitCode.USAGE
    assert "after `--`" in result.err


def test_an_option_that_is_spelt_wrongly_names_the_one_that_was_meant(bft, cluster):
    result = bft("kv", "put", "greeting", "hello", "--tll", "5", "--cluster", cluster)
    assert result.err == "error: No such option '--tll'. Did you mean '--ttl'? (see bft kv put --help)\n"


def test_a_command_without_a_cluster_names_both_ways_to_give_it(bft, monkeypatch):
    monkeypatch.delenv("BFT_CLUSTER", raising=False)
    result = bft("kv", "get", "greeting")
    assert result.code == ExitCode.USAGE
    assert "'--cluster': pass it, or set BFT_CLUSTER" in result.err
