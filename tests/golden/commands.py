"""The promises of the command line: commands, arguments, options and exit codes.  Help texts are not promised."""

import math
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import Any, Final
from unittest.mock import patch

import click

from bft.cli import main
from bft.cli.value_types import Duration, Time, Whole
from bft.errors import BftError, ExitCode
from tests.golden.promises import REQUIRED, Promises
from tests.helpers.commands import all_commands
from tests.helpers.processes.cluster import redirected

# The default timeouts are not promised, and new clusters begin with the newest version of execution.
_DEFAULT_MAY_CHANGE: Final = {"--timeout", "--grace", "--execution"}
# The modules with errors that are public, or that set an exit code of their own.
_ERROR_MODULES: Final = (
    *("bft.errors", "bft.client"),
    *("bft.ops.journal.replay", "bft.ops.governance.upgrade", "bft.ops.running.readiness"),
)
_VALUES: Final = {
    click.types.IntParamType: "an integer",
    click.types.FloatParamType: "a number",
    click.Path: "a path",
    click.File: "a file",
    Time: "a time",
}


def commands() -> Promises:
    promises = {}
    for name, command in all_commands():
        promises[name] = ["command"]
        arguments = [each for each in command.params if isinstance(each, click.Argument)]
        for position, argument in enumerate(arguments, 1):
            promises[f"{name} <{position}>"] = [*_value(argument), *_presence(argument)]
        for option in command.params:
            if isinstance(option, click.Option):
                for spelling, facts in _spellings(option):
                    promises[f"{name} {spelling}"] = facts
    return promises


def _spellings(option: click.Option) -> Iterator[tuple[str, list[str]]]:
    """The first long name has the facts.  Every other name refers to it."""
    first, *others = sorted(option.opts, key=lambda spelling: not spelling.startswith("--"))
    facts = ["flag"] if option.is_flag else _value(option)
    yield first, [*facts, *_presence(option)]
    for spelling in others:
        yield spelling, [f"same as {first}"]
    for spelling in option.secondary_opts:
        yield spelling, [f"opposite of {first}"]


def _value(parameter: click.Parameter) -> list[str]:
    kind = parameter.type
    if isinstance(kind, click.Choice):
        facts = [f"takes {choice!r}" for choice in kind.choices]
    else:
        name = next((name for base, name in _VALUES.items() if isinstance(kind, base)), "a string")
        facts = [f"takes {name}"]
    if isinstance(kind, click.IntRange | click.FloatRange):
        lowest = -math.inf if kind.min is None else kind.min
        highest = math.inf if kind.max is None else kind.max
        facts.append(f"from {lowest} to {highest}")
    if isinstance(kind, Duration | Whole):  # a number with a unit
        facts.append("takes a string")
    if parameter.multiple or parameter.nargs == -1:
        facts.append("repeatable")
    elif parameter.nargs > 1:
        facts.append(f"{parameter.nargs} values")
    return facts


def _presence(parameter: click.Parameter) -> list[str]:
    """Whether the parameter may be left out, and where its value comes from then."""
    facts = [REQUIRED if parameter.required else "optional"]
    default = parameter.to_info_dict()["default"]
    if default is not None and default is not False and _DEFAULT_MAY_CHANGE.isdisjoint(parameter.opts):
        facts.append(f"default {_shown(default)}")
    variables = [parameter.envvar] if isinstance(parameter.envvar, str) else parameter.envvar or []
    return facts + [f"variable {variable}" for variable in variables]


def _shown(default: Any) -> str:
    if isinstance(default, list | tuple):
        return ", ".join(map(_shown, default))
    return repr(str(default) if isinstance(default, Path) else default)


def exit_codes() -> Promises:
    """The codes, and the code with which a command ends after each kind of error."""
    promises = {f"exit code {code.name}": [str(code.value)] for code in ExitCode}
    for module in map(import_module, _ERROR_MODULES):
        for name, value in sorted(vars(module).items()):
            if isinstance(value, type) and issubclass(value, BftError):
                promises[f"exit code after {name}"] = [str(value.exit_code.value)]
    for error in (click.UsageError("wrong"), OSError(2, "missing"), KeyboardInterrupt()):
        with patch.object(main.bft, "main", side_effect=error), redirected():
            promises[f"exit code after {type(error).__name__}"] = [str(int(main.run([])))]
    return promises
