"""The kinds of arguments and options that several commands share: paths, numbers, the cluster's directory, words."""

import math
import os
import re
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, TypeVar

import click

from bft.cli.hints import CLUSTER_VARIABLE, current_hints
from bft.errors import EnvironmentFailure

if TYPE_CHECKING:
    from datetime import datetime

    from bft_crypto.key_files import Protection

# click checks nothing: the code that opens a file reports a problem more precisely, with the right exit code.
PATH: Final = click.Path(path_type=Path, readable=False)
_CLUSTER_FILE: Final = "cluster.toml"
_UNNAMED: Final = f"name the cluster's directory, or set {CLUSTER_VARIABLE}"
_OPTION: Final = "cluster_option"  # the name of a --cluster that stands for DIR
_NEGATIVE: Final = re.compile(r"-\.?[0-9]")
_WHOLE: Final = re.compile(r"-?[0-9]{1,18}")
F = TypeVar("F", bound=Callable[..., Any])
file_argument = click.argument("file", type=PATH)
keys_option = click.option(
    "--cluster",
    metavar="PATH",
    type=PATH,
    envvar="BFT_CLUSTER",
    required=True,
    help="The cluster's cluster.toml, or a directory that holds it.  [env: BFT_CLUSTER]",
)


def check_output_path(file: Path) -> None:
    """Check that the file can be created, before the cluster is asked for the content. Raises EnvironmentFailure."""
    if not file.parent.is_dir():
        raise EnvironmentFailure(f"{file.parent}: no such directory")
    if file.is_dir():
        raise EnvironmentFailure(f"{file}: is a directory: name a file")


def require_linux() -> None:
    """Refuse the running command on another system.  Raises EnvironmentFailure."""
    if sys.platform != "linux":
        raise EnvironmentFailure(f"{click.get_current_context().command_path} needs Linux, and this is {sys.platform}")


class Real(click.FloatRange):
    """A range of numbers that refuses `nan`; click accepts `nan`, because `nan` exceeds no bound."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        converted = super().convert(value, param, ctx)
        if math.isnan(converted):
            self.fail(f"{value} is not a number", param, ctx)
        return converted


def _moment(_ctx: click.Context, _parameter: click.Parameter, text: str | None) -> "int | datetime | None":
    """A batch's number, or a time, which is in UTC unless it says otherwise."""
    from datetime import UTC, datetime

    if text is None or (_WHOLE.fullmatch(text) and not text.startswith("-")):
        return None if text is None else int(text)
    try:
        time = datetime.fromisoformat(text.removesuffix(" UTC"))
    except ValueError:
        raise click.BadParameter(f"{text!r} is no batch's number, and no time such as 2026-03-01T12:30") from None
    return time.replace(tzinfo=time.tzinfo or UTC)


moment_option: Final = partial(click.option, metavar="BATCH|TIME", callback=_moment)


def _remember(ctx: click.Context, _parameter: click.Parameter, directory: Path | None) -> None:
    ctx.meta[_OPTION] = directory


class _Directory(click.Argument):
    """DIR, for which BFT_CLUSTER counts only without --cluster."""

    def resolve_envvar_value(self, ctx: click.Context) -> str | None:
        return super().resolve_envvar_value(ctx) if ctx.meta.get(_OPTION) is None else None


def _named(ctx: click.Context, _parameter: click.Parameter, directory: Path | None) -> Path:
    option = ctx.meta.get(_OPTION)
    if option is not None:
        if directory not in (None, option):
            raise click.UsageError(f"both {directory} and --cluster {option} name a cluster: give one of them")
        directory = option
    if directory is None:
        raise click.UsageError(_UNNAMED)
    if directory.name == _CLUSTER_FILE and directory.is_file():
        directory = directory.parent
    current_hints().cluster = directory
    return directory


class _Replicas(click.IntRange):
    """How many replicas a cluster has; too few are refused with the reason."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if str(value) in {"1", "2", "3"}:
            self.fail(
                "to outvote f faulty replicas takes 3f + 1 replicas, so fewer than 4 tolerate no fault", param, ctx
            )
        return super().convert(value, param, ctx)


REPLICAS: Final = _Replicas(4, 64)
_cluster_option = partial(
    click.option, "--cluster", _OPTION, metavar="DIR", type=PATH, is_eager=True, expose_value=False, callback=_remember
)


def cluster_directory(command: F) -> F:
    """Add `directory`, the cluster that the user names with DIR, --cluster or BFT_CLUSTER."""
    option = _cluster_option(help=f"The cluster's directory, in place of the argument DIR.  [env: {CLUSTER_VARIABLE}]")
    argument = click.argument(
        "directory",
        cls=_Directory,
        metavar="[DIR]",
        type=PATH,
        envvar=CLUSTER_VARIABLE,
        required=False,
        callback=_named,
    )
    return argument(option(command))


def new_directory(command: F) -> F:
    """Add `directory` to an `IntoDirectory`.  BFT_CLUSTER does not count, because it names a cluster that exists."""
    option = _cluster_option(help="The directory to write to, in place of the argument DIR.")
    return click.argument("directory", metavar="DIR", type=PATH)(option(command))


class IntoDirectory(click.Command):
    """A command that makes a cluster's directory, which the user names with DIR or --cluster."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        option = self.make_parser(ctx).parse_args(list(args))[0].get(_OPTION)
        return super().parse_args(ctx, [option, *args] if isinstance(option, str) else args)


class AfterDirectory(click.Command):
    """A command with operands after `cluster_directory`: the first word is an operand unless it names a cluster."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        given = self.make_parser(ctx).parse_args(list(args))[0]
        first = given.get("directory")
        option = given.get(_OPTION)
        is_cluster = isinstance(first, str) and Path(first, _CLUSTER_FILE).exists()
        default = option if isinstance(option, str) else os.environ.get(CLUSTER_VARIABLE)
        if default and not is_cluster:
            args = [default, *args]
        try:
            return super().parse_args(ctx, args)
        except click.MissingParameter:
            if is_cluster or default:
                raise
            raise click.UsageError(_UNNAMED, ctx) from None


class OperandCommand(click.Command):
    """A command whose operands may be negative numbers, which click would take for options."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        options = [parameter for parameter in self.params if isinstance(parameter, click.Option)]
        with_value = {name for option in options if not option.is_flag for name in option.opts}
        left = list(args)
        flags = []
        words = []
        while left:
            word = left.pop(0)
            if word == "--":
                words += left
                break
            if word == "-" or not word.startswith("-") or _NEGATIVE.match(word):
                words.append(word)
                continue
            flags.append(word)
            if word in with_value:
                flags += left[:1]
                del left[:1]
        try:
            return super().parse_args(ctx, [*flags, "--", *words])
        except click.NoSuchOption as error:
            if error.possibilities:
                raise
            hint = f"{error.message.rstrip('.')}; a word that begins so stands after `--`"
            raise click.NoSuchOption(error.option_name, hint, ctx=ctx) from error


anyway_option = click.option(
    "--anyway", is_flag=True, help="Continue even if a single member could then harm the others."
)
_PLACE_OPTIONS: Final = (
    click.option(
        "--host",
        "hosts",
        multiple=True,
        default=["127.0.0.1"],
        help="The replicas' advertised host: give one for all, or one for each replica. Default: 127.0.0.1.",
    ),
    click.option(
        "--base-port",
        "-p",
        type=click.IntRange(1, 65_000),
        default=7100,
        show_default=True,
        help="First port for replicas; the client ports are 100 higher, the admin ports 200 higher.",
    ),
    click.option("--listen", metavar="ADDRESS", help="Address to listen on, such as 0.0.0.0. Default: --host."),
    click.option(
        "--listen-admin",
        metavar="ADDRESS",
        default="127.0.0.1",
        show_default=True,
        help="Address for health, status and metrics, which are served without authentication.",
    ),
)


def place_options(command: F) -> F:
    """Add the options that say where new replicas run; the names are those of `MemberPlan`."""
    for option in reversed(_PLACE_OPTIONS):
        command = option(command)
    return command


def assignments(
    _ctx: click.Context, _parameter: click.Parameter, words: tuple[str, ...]
) -> dict[str, int | str | bool]:
    """The values of words such as `key=7`: whole numbers, true and false, and texts, which may stand in quotes."""
    values: dict[str, int | str | bool] = {}
    for word in words:
        key, equals, text = word.partition("=")
        if not (equals and key.isidentifier() and text.isprintable()):
            raise click.BadParameter(f"{word!r} is not of the form KEY=VALUE")
        if key in values:
            raise click.BadParameter(f"{key} is given twice")
        if _WHOLE.fullmatch(text):
            values[key] = int(text)
        else:
            values[key] = text == "true" if text in ("true", "false") else re.sub(r'^"(.*)"$', r"\1", text)
    return values


def settings_options(command: F) -> F:
    """Add the options that give a new cluster its first settings; the names are those of `Terms`."""
    option = partial(click.option, metavar="KEY=VALUE", multiple=True, callback=assignments)
    protocol = option("--protocol", help="A first value of the protocol, such as request_timeout_ms=4000; repeatable.")
    of_service = option(
        "--service-option", "service_options", help="An option of the service, such as history_seconds=60; repeatable."
    )
    return protocol(of_service(command))


def key_options(command: F) -> F:
    """Add the options that protect a new CA's and administrator's key."""
    token = click.option("--token", metavar="URI", help="Make both keys in a PKCS#11 token.  [PIN: BFT_PIN]")
    passphrase = click.option(
        "--passphrase", is_flag=True, help="Encrypt the CA's and the administrator's key.  [or: BFT_PASSPHRASE]"
    )
    return passphrase(token(command))


def key_protection(passphrase: bool, token: str | None) -> "Protection":
    """What the `key_options` ask for.  Raises ConfigurationError."""
    from bft.ops.certificates import unusable_is_misconfigured
    from bft_crypto.key_files import Protection

    with unusable_is_misconfigured():
        return Protection(passphrase, token)


def offline(command: F) -> F:
    """Add FILE, --cluster for the public keys, and --json."""
    for option in (click.option("--json", "as_json", is_flag=True, help="Print JSON."), keys_option, file_argument):
        command = option(command)
    return command
