"""The command line as a whole: help, versions, and how failures look."""

import os
import subprocess
import sys
from types import SimpleNamespace

import click
import pytest

from bft import __version__
from bft.cli import main
from bft.cli.etcd import import_
from bft.errors import ExitCode
from tests.helpers.commands import COMMANDS
from tests.helpers.repository import ROOT


@pytest.mark.parametrize("command", COMMANDS, ids=" ".join)
def test_the_help_of_every_command_includes_an_example(bft, command):
    result = bft(*command, "--help")
    assert result.code == ExitCode.OK
    assert " ".join(("bft", *command)) in result.out.split("Example")[1]


@pytest.mark.parametrize("command", COMMANDS, ids=" ".join)
def test_all_help_output_is_plain_text_that_fits_a_terminal(bft, command):
    text = bft(*command, "--help").out
    assert not {"\\", "\b"} & set(text)
    assert all(len(line) <= 120 for line in text.splitlines())


def _parameters(path: tuple[str, ...]) -> list[click.Parameter]:
    command: click.Command | None = main.bft
    for name in path:
        assert isinstance(command, click.Group)
        command = command.get_command(click.Context(command), name)
    assert command is not None
    return command.params


def test_all_commands_share_the_same_identity_option_and_environment_variable():
    found = [
        (tuple(option.opts), option.name, option.envvar, option.help)
        for path in COMMANDS
        for option in _parameters(path)
        if isinstance(option, click.Option) and (option.name == "identity" or {"--as", "--identity"} & {*option.opts})
    ]
    assert {each[:3] for each in found} == {(("--as",), "identity", "BFT_AS")}
    assert len(set(found)) == 1


def test_every_command_that_contacts_a_cluster_accepts_an_identity():
    asking = [path for path in COMMANDS if {"cluster", "timeout"} <= {p.name for p in _parameters(path)}]
    assert ("kv", "get") in asking
    assert [path for path in asking if "identity" not in {p.name for p in _parameters(path)}] == []


@pytest.mark.parametrize("path", [*COMMANDS, ("etcd", "import")], ids=" ".join)
def test_an_option_with_one_value_is_refused_if_it_is_given_twice(bft, path):
    parameters = import_.params if path == ("etcd", "import") else _parameters(path)
    for option in parameters:
        if not isinstance(option, click.Option) or option.multiple or option.count:
            continue
        if option.secondary_opts:
            result = bft(*path, option.opts[0], option.secondary_opts[0])
        elif not option.is_flag:
            result = bft(*path, option.opts[0], "1", option.opts[-1], "2")
        else:
            continue
        assert result.code == ExitCode.USAGE
        assert max(option.opts, key=len) in result.err
        assert "was given 2 times, but takes only one value" in result.err


def test_an_argument_that_looks_like_a_repeated_option_is_not_one(bft, tmp_path):
    result = bft("kv", "put", "--json", "--json", "--cluster", str(tmp_path), "--", "--cluster", "-1")
    assert "cluster.toml" in result.err


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ("sim --behaviour 0=silent --behaviour 0=equivocate", "replica 0 was given two behaviours"),
        ("sim --seed 1 -n 4 -n 7", "a single run has one size"),
        ("bench run --protocol window=512 --protocol window=1024", "window was specified more than once"),
        ("bench run --protocol window=512 --vary window=256,1024", "window was specified more than once"),
    ],
)
def test_two_values_for_one_thing_are_refused_in_a_repeatable_option(bft, words, reason):
    result = bft(*words.split())
    assert result.code != ExitCode.OK
    assert reason in result.err


WITHOUT_A_CLUSTER = {
    *("replica run", "replica repair", "replica accept-results", "evidence audit"),  # use replica directories
    *("replica override", "replica ready"),  # likewise
    *("release", "member card", "receipt page", "replica execution-version", "replica check-service"),
    *("sim", "bench interfaces", "bench report", "bench scale", "bench suite"),  # make their own clusters
    "cluster files",  # the same for every cluster
}


def test_every_cluster_related_command_accepts_the_cluster_option():
    commands = {" ".join(path): _parameters(path) for path in COMMANDS if not _is_group(path)}
    commands["etcd import"] = import_.params
    lacking = {name for name, parameters in commands.items() if all("--cluster" not in p.opts for p in parameters)}
    assert lacking == WITHOUT_A_CLUSTER


def _is_group(path: tuple[str, ...]) -> bool:
    return any(other[:-1] == path for other in COMMANDS if other)


def test_the_cluster_option_works_like_the_argument_and_overrides_the_environment(bft, cluster, monkeypatch):
    monkeypatch.setenv("BFT_CLUSTER", "elsewhere")
    by_option = bft("ca", "show", "--cluster", cluster)
    assert by_option.code == ExitCode.OK
    assert by_option == bft("ca", "show", cluster)


def test_the_cluster_option_replaces_the_positional_directory_argument(bft, cluster, monkeypatch):
    monkeypatch.setenv("BFT_CLUSTER", "elsewhere")
    assert bft("ca", "issue", "alice", "--cluster", cluster).code == ExitCode.OK
    assert (cluster / "clients" / "alice" / "client.crt").exists()


def test_init_creates_the_directory_given_by_the_cluster_option(bft, tmp_path):
    assert bft("cluster", "init", "--cluster", tmp_path / "new").code == ExitCode.OK
    assert (tmp_path / "new" / "cluster.toml").exists()


@pytest.mark.parametrize(("command", "operands"), [("show", ()), ("revoke", ("default",))])
def test_two_different_clusters_on_one_command_line_are_refused(bft, cluster, command, operands):
    result = bft("ca", command, cluster, *operands, "--cluster", "other")
    assert result.code == ExitCode.USAGE
    assert "specify different clusters" in result.err


@pytest.mark.parametrize(
    ("command", "rest"),
    [
        *[(f"cluster {name}", "c") for name in ("up", "down", "install", "restart", "reconfigure")],
        *[(f"replica {name}", "c") for name in ("run", "repair", "accept-results")],
        *[(f"bench {name}", "") for name in ("run", "suite", "scale")],
        ("replica check-service", "shop:Shop"),
        ("cluster resume", "c --accept-results"),
        ("kv lock", "name --cluster c -- true"),
    ],
)
def test_a_command_that_needs_linux_says_so_in_one_line(bft, monkeypatch, command, rest):
    monkeypatch.setattr("bft.cli.options.sys", SimpleNamespace(platform="darwin"))
    result = bft(*command.split(), *rest.split())
    assert (result.code, result.err) == (
        ExitCode.ENVIRONMENT,
        f"error: bft {command} requires Linux, but this system is darwin\n",
    )


def test_the_help_of_bft_groups_the_commands_by_task(bft):
    sections = {part.partition(":")[0]: part for part in bft("--help").out.split("\n\n")}
    assert "\n  doctor " in sections["Run a cluster"]
    assert "\n  kv " in sections["Use a cluster"]


def test_the_help_of_bft_lists_every_group(bft):
    result = bft("--help")
    assert result.code == ExitCode.OK
    assert all(f"  {name} " in result.out for name in main.bft.list_commands(click.Context(main.bft)))


@pytest.mark.parametrize(
    ("command", "word"),
    [
        ("replica", "execution-version"),
        ("replica", "check-service"),
        ("sim", "--show-options"),
        ("sim", "--trace"),
        ("bench run", "--full-history"),
        ("bench suite", "--attacks"),
    ],
)
def test_help_omits_what_only_the_installer_or_maintainers_use(bft, command, word):
    assert word not in bft(*command.split(), "--help").out
    assert "No such" not in bft(*command.split(), word, "--help").err


@pytest.mark.parametrize("group", [path for path in COMMANDS if len(path) == 1], ids=" ".join)
def test_no_line_of_help_is_cut_short(bft, group):
    assert "..." not in bft(*group, "--help").out.partition("Commands:")[2].partition("Example")[0]


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("clutser", "did you mean 'bft cluster'?"),
        ("status", "did you mean 'bft cluster status' or 'bft kv status'?"),
        ("put", "did you mean 'bft kv put'?"),
    ],
)
def test_an_unknown_command_produces_a_did_you_mean_suggestion(bft, typed, meant):
    result = bft(typed, "mycluster")
    assert result.code == ExitCode.USAGE
    assert_one_error_line(result.err)
    assert meant in result.err


def test_help_does_not_import_any_heavy_libraries():
    """`bft --help` must be fast, so it loads no cryptography, no rich and no event loop."""
    code = (
        "import sys; from bft.cli.main import run; run(['--help']); "
        "print([m for m in ('rich', 'cryptography', 'asyncio', 'nacl', 'aiohttp') if m in sys.modules])"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True, env=_environment())
    assert done.stdout.splitlines()[-1] == "[]"


def _environment() -> dict[str, str]:
    return os.environ | {"PYTHONPATH": os.pathsep.join(path for path in sys.path if path)}


def test_the_version_option_prints_the_package_version(bft):
    assert __version__ in bft("--version").out


@pytest.mark.parametrize(
    "arguments",
    [("nonsense",), ("cluster", "nonsense"), ("cluster", "init"), ("cluster", "init", "x", "--replicas", "3")],
    ids=["no such group", "no such command", "missing argument", "value out of range"],
)
def test_invalid_usage_prints_a_one_line_error_and_exits_with_2(bft, arguments):
    result = bft(*arguments)
    assert result.code == ExitCode.USAGE
    assert_one_error_line(result.err)
    assert "--help" in result.err


def test_every_exit_code_is_explained_in_the_documentation():
    page = (ROOT / "docs" / "reference" / "exit-codes.md").read_text()
    assert all(f"\n| {code.value} | " in page for code in ExitCode)


def test_systemd_does_not_restart_a_replica_after_a_permanent_failure():
    unit = (ROOT / "deploy" / "bft-replica@.service").read_text()
    final = unit.partition("\nRestartPreventExitStatus=")[2].partition("\n")[0].split()
    restarted = {ExitCode.OK, ExitCode.FAILED, ExitCode.ENVIRONMENT, ExitCode.OUTDATED}
    by_signal = {code for code in ExitCode if code > 128}
    of_commands = {ExitCode.UNAVAILABLE, ExitCode.VERIFICATION, ExitCode.GAP, ExitCode.BEHAVIOUR}
    assert {ExitCode(int(code)) for code in final} == set(ExitCode) - restarted - by_signal - of_commands


def test_an_interrupt_prints_a_one_line_error_and_exits_with_130(bft, monkeypatch):
    def interrupted(*_: object, **__: object) -> None:
        raise click.Abort

    monkeypatch.setattr(main.bft, "main", interrupted)
    result = bft("cluster")
    assert result.code == 130
    assert result.err == "error: interrupted\n"


def test_an_os_error_is_reported_in_one_line_with_the_file_name(bft, monkeypatch):
    def failing(*_: object, **__: object) -> None:
        raise PermissionError(13, "Permission denied", "/some/file")

    monkeypatch.setattr(main.bft, "main", failing)
    result = bft("cluster")
    assert result.code == ExitCode.ENVIRONMENT
    assert result.err == "error: /some/file: Permission denied\n"


@pytest.mark.parametrize("arguments", [["--help"], ["ca", "show"]], ids=["text", "a table"])
def test_a_closed_output_pipe_is_not_an_error(cluster, arguments):
    reading, writing = os.pipe()
    os.close(reading)
    command = [sys.executable, "-m", "bft.cli.main", *arguments, *([cluster] if len(arguments) > 1 else [])]
    done = subprocess.run(command, stdout=writing, stderr=subprocess.PIPE, check=False, env=_environment())
    os.close(writing)
    assert (done.returncode, done.stderr) == (ExitCode.OK, b"")


def test_a_command_succeeds_without_a_standard_output(cluster):
    command = ["sh", "-c", '"$@" >&-', "sh", sys.executable, "-m", "bft.cli.main", "ca", "show", cluster]
    done = subprocess.run(command, stderr=subprocess.PIPE, check=False, env=_environment())
    assert (done.returncode, done.stderr) == (ExitCode.OK, b"")


def assert_one_error_line(text: str) -> None:
    assert text.startswith("error: ")
    assert text.count("\n") == 1
    assert text.endswith("\n")
