"""The `bft` command: finds the subcommand, and turns every failure into one line and an exit code."""

import os
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from typing import Any, Final, NoReturn

import click

from bft import __version__
from bft.cli.hints import Hints
from bft.errors import ApplicationError, BftError, ExitCode, NoQuorum, Timeout
from bft.ops.escaping import plain

_INTERRUPTED: Final = 130  # 128 + SIGINT, as in shells

# heading -> name -> (module, attribute, summary); modules are loaded on demand, so that help comes at once
_SECTIONS: Final = {
    "Run a cluster": {
        "cluster": ("bft.cli.cluster", "cluster", "Create, start, watch and stop a cluster."),
        "replica": ("bft.cli.replica", "replica", "Run one replica in the foreground."),
        "doctor": ("bft.cli.doctor", "doctor", "Diagnose a cluster, and suggest remedies."),
        "backup": ("bft.cli.backup", "backup", "Save the certified data to a file, or verify backups."),
        "restore": ("bft.cli.backup", "restore", "Make a new cluster from a backup."),
    },
    "Use a cluster": {
        "kv": ("bft.cli.kv", "kv", "Read and write the key-value service."),
        "call": ("bft.cli.call", "call", "Call an operation of your own service."),
        "query": ("bft.cli.call", "query", "Read from your own service."),
        "subscribe": ("bft.cli.call", "subscribe", "Print the events of your own service."),
        "etcd": ("bft.cli.etcd", "etcd", "Serve etcd's v3 API, for programs written for etcd."),
        "http": ("bft.cli.http", "http", "Offer any service over HTTP, for programs in other languages."),
    },
    "Govern a cluster": {
        "ca": ("bft.cli.ca", "ca", "Show, issue, renew and revoke your member's certificates."),
        "policy": ("bft.cli.policy", "policy", "Show and change roles, grants, quotas and the store's limit."),
        "release": ("bft.cli.release", "release", "Print the digest and the files of your service's code."),
        "settings": ("bft.cli.settings", "settings", "Show the settings; change timeouts and limits."),
        "member": ("bft.cli.member", "member", "Make a member's keys and card; let members join and leave."),
        "proposals": ("bft.cli.proposals", "proposals", "Show the admin commands that wait for approval."),
        "approve": ("bft.cli.proposals", "approve", "Approve another member's proposal."),
        "reject": ("bft.cli.proposals", "reject", "Vote against a proposal."),
        "withdraw": ("bft.cli.proposals", "withdraw", "Withdraw your member's proposal."),
    },
    "Verify what happened": {
        "audit": ("bft.cli.audit", "audit", "List all changes of policy, settings and members."),
        "journal": ("bft.cli.journal", "journal", "Keep, verify and read an archive of all that happened."),
        "evidence": ("bft.cli.evidence", "evidence", "List, save, audit and verify proofs of misbehaviour."),
        "receipt": ("bft.cli.receipt", "receipt", "Verify proofs of results."),
    },
    "Measure and test": {
        "bench": ("bft.cli.bench", "bench", "Measure throughput and latency, also under attack."),
        "sim": ("bft.cli.sim", "sim", "Run the protocol in the deterministic simulator."),
    },
}
_COMMANDS: Final = {name: entry for section in _SECTIONS.values() for name, entry in section.items()}

_EPILOG: Final = """\b
Example:
  export BFT_CLUSTER=mycluster      (or give --cluster)
  bft cluster init mycluster
  bft cluster up
  bft kv put greeting hello

\b
Exit codes:
  0  done                          5  the disk failed or is full
  1  the command ran, and failed   6  a data directory is damaged or foreign
  2  invalid command line          7  too few replicas answer
  3  a setting is wrong            8  a proof does not hold
  4  file, port or permission      9  a replica's state or a replay differs
  130  interrupted                10  a replica is too old for the cluster
                                  11  a replica was replaced or removed
                                  12  the service stopped a replica
                                  13  an archive has a gap
"""


class LazyGroup(click.Group):
    """A group that imports each command on first use."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(_COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in _COMMANDS:
            return None
        module, attribute, _ = _COMMANDS[cmd_name]
        command: click.Command = getattr(import_module(module), attribute)
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        name = args[0]
        if name not in _COMMANDS and not name.startswith("-"):
            meant = " or ".join(f"'bft {command}'" for command in self._similar(ctx, name))
            raise click.UsageError(f"No such command '{name}'" + (f": did you mean {meant}?" if meant else ""), ctx)
        return super().resolve_command(ctx, args)

    def _similar(self, ctx: click.Context, name: str) -> list[str]:
        """Subcommands with the name, because `bft status` only lacks the group; otherwise similarly spelt commands."""
        from difflib import get_close_matches

        groups = {group: self.get_command(ctx, group) for group in _COMMANDS}
        below = [
            f"{at} {name}" for at, group in groups.items() if isinstance(group, click.Group) and name in group.commands
        ]
        return below or get_close_matches(name, _COMMANDS)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the list for `bft --help` without loading the commands."""
        width = max(map(len, _COMMANDS))
        for heading, commands in _SECTIONS.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), text) for name, (_, _, text) in commands.items()])


@click.group(cls=LazyGroup, epilog=_EPILOG, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(__version__, prog_name="bft")
@click.pass_context
def bft(ctx: click.Context) -> None:
    """A replicated service that gives correct answers even while some replicas lie."""
    ctx.with_resource(_showing_client_log())


@contextmanager
def _showing_client_log() -> Iterator[None]:
    """Print the SDK's log messages on stderr: that a client waits for the cluster, and why."""
    import logging

    class Notices(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            click.echo(plain(record.getMessage()), err=True)

    log = logging.getLogger("bft.client")
    notices = Notices()
    log.setLevel(logging.INFO)
    log.propagate = False  # a gateway gives the root logger a handler, which would print each line again
    log.addHandler(notices)
    try:
        yield
    finally:
        log.removeHandler(notices)
        log.propagate = True


def main() -> NoReturn:
    """The console script."""
    # The kernel drops a signal for a container's first process unless the process has a handler.  This handler does
    # what the kernel does to any other process, until a command that has something to finish sets its own.
    if os.getpid() == 1:
        signal.signal(signal.SIGTERM, lambda number, _: os._exit(128 + number))
    sys.exit(run(sys.argv[1:]))


def run(arguments: list[str]) -> int:
    """Run a command line and return the exit code. Every foreseen failure is one line on stderr."""
    hints = Hints(bft)
    try:
        result: Any = bft.main(arguments, obj=hints, prog_name="bft", standalone_mode=False)
    except click.exceptions.NoArgsIsHelpError as error:
        click.echo(error.format_message())
        return ExitCode.USAGE
    except click.ClickException as error:
        return _fail(hints.complete(_usage(error)), ExitCode.USAGE)
    except click.exceptions.Exit as error:
        return error.exit_code
    except (click.Abort, KeyboardInterrupt):
        return _fail("interrupted", _INTERRUPTED)
    except BftError as error:
        return _fail(hints.complete(_error_text(error)) + _notes_of(error), error.exit_code)
    except SystemExit as error:
        if error.code != 1:
            raise
        # click and rich exit with 1 when the reader of stdout is gone (`bft ... | head`), which is no failure.  The
        # commands of `bft` return an exit code instead of raising SystemExit.
        return ExitCode.OK
    except OSError as error:
        if error.strerror is None:
            raise
        where = f"{error.filename}: " if error.filename is not None else ""
        return _fail(f"{where}{error.strerror}{_notes_of(error)}", ExitCode.ENVIRONMENT)
    return result if isinstance(result, int) else ExitCode.OK


# The replicas' refusals are part of the replicated state, and therefore name no command of the CLI.
_COMMAND_FOR: Final = {
    "no_proposal": "bft proposals",
    "no_space": "bft policy apply",
}


def _error_text(error: BftError) -> str:
    match error:
        case ApplicationError(code=code) if code in _COMMAND_FOR:
            return f"{code}: {error} (`{_COMMAND_FOR[code]}`)"
        case ApplicationError():
            return f"{error.code}: {error}"  # programs rely on the code
        case NoQuorum() | Timeout():
            return f"{error}; `bft doctor DIR`, on the administrator's machine, says why"
        case _:
            return str(error)


def _notes_of(error: Exception) -> str:
    """A call's error says in a note whether the call was executed."""
    return "".join([f" [{note}]" for note in getattr(error, "__notes__", ())])


def _usage(error: click.ClickException) -> str:
    message = error.format_message().rstrip(".")
    if isinstance(error, click.MissingParameter) and error.param is not None and error.param.envvar:
        message += f": give it, or set {error.param.envvar}"
    context = getattr(error, "ctx", None)
    return message if context is None else f"{message} (see {context.command_path} --help)"


def _fail(text: str, code: int) -> int:
    click.echo(f"error: {plain(' '.join(text.split()))}", err=True)
    return code


if __name__ == "__main__":
    main()
