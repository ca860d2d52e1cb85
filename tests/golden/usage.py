"""What the recorded histories really use, found by watching them run."""

import inspect
import re
import runpy
import sys
from collections.abc import Iterator
from dataclasses import dataclass, field
from pkgutil import resolve_name
from types import CodeType, FrameType
from typing import Any
from unittest.mock import patch

from msgpack import unpackb

from bft.execution.executor import BatchExecutor
from bft.execution.running_release import _encoded_declarations
from bft.governance.admin_commands import AdminCommands
from bft.kv import KeyValue
from bft.protocol.rules.prices import Prices
from bft.protocol.rules.versions import NEWEST, Rules
from bft.service import Service
from tests.golden.executions.compare import RECORDINGS
from tests.golden.python_names import python_names
from tests.helpers.repository import ROOT

_EXECUTIONS = ROOT / "tests/golden/executions"
_SERVICES = ROOT / "tests/helpers/services"
# The services that the histories execute, unless a history defines its own.
_RECORDED_SERVICES = [
    *_EXECUTIONS.glob("altered/*.py"),
    *_SERVICES.glob("depot/[a-z]*.py"),
    *[_SERVICES / name for name in ("deadlines/__init__.py", "office.py", "post.py", "yard.py")],
]
# These repeat another history, run in another process, or only provoke refusals.
_NOT_WATCHED = ("work.txt", "depths/", "refusals.txt")


@dataclass
class Usage:
    calls: dict[CodeType, set[str]] = field(default_factory=dict)  # with the parameters that did not have their default
    fields: set[str] = field(default_factory=set)  # of `Prices` and `Rules`
    opcodes: set[int] = field(default_factory=set)  # of the store's operations that succeeded
    requests: set[int] = field(default_factory=set)
    commands: set[int] = field(default_factory=set)  # the admin commands that were approved
    rules: set[str] = field(default_factory=set)  # the kinds of rules in any policy
    settings: set[str] = field(default_factory=set)
    words: set[str] = field(default_factory=set)  # in the histories' source; an attribute also with its dot

    def includes(self, subject: str) -> bool:
        """Whether a subject of python.txt is used.  A function must run; anything else must appear in the source."""
        name, _, parameter = subject.partition(" ")
        function = _function_named(name)
        if function is None:
            module, _, last = name.rpartition(".")
            return (last if module in sys.modules else f".{last}") in self.words
        if function.__code__ not in self.calls:
            return False
        return parameter not in _defaults(function) or parameter in self.calls[function.__code__]


def subjects_of_services() -> list[str]:
    """The public names of `bft.service` and `bft.sealing`, with their members and parameters."""
    return [subject for subject in python_names() if subject.startswith(("bft.service.", "bft.sealing."))]


def _function_named(name: str) -> Any:
    """The Python function with this name, or None for anything else, including a mere declaration of a method."""
    owner_name, _, last = name.rpartition(".")
    owner = resolve_name(owner_name)
    found = inspect.getattr_static(owner, last, None)
    function = found.fget if isinstance(found, property) else inspect.unwrap(found)
    if getattr(owner, "_is_protocol", False) or inspect.isabstract(owner) or not inspect.isfunction(function):
        return None
    return function


def _defaults(function: Any) -> dict[str, object]:
    parameters = inspect.signature(function).parameters.values()
    return {each.name: each.default for each in parameters if each.default is not each.empty}


def _run_histories() -> None:
    for path in sorted(_RECORDED_SERVICES):  # declarations run when a service's module is imported
        package = ".".join(path.parent.relative_to(ROOT).parts)
        runpy.run_path(str(path), run_name=f"{package}.copy")
    for name, recording in RECORDINGS.items():
        if not name.startswith(_NOT_WATCHED):
            list(recording.lines(NEWEST))


def _words() -> Iterator[str]:
    for path in (*_EXECUTIONS.glob("*.py"), *_RECORDED_SERVICES, *ROOT.glob("tests/helpers/execution/*script.py")):
        source = path.read_text()
        yield from re.findall(r"\w+", source)
        yield from re.findall(r"\.\w+", source)
        yield from [f".{name}" for name in re.findall(r"def (\w+)", source) + re.findall(r"(\w+)=", source)]


def watch_histories() -> Usage:
    # Otherwise an earlier test in this process would hide the calls behind these two.
    Service.describe.cache_clear()
    _encoded_declarations.cache_clear()
    usage = Usage(words=set(_words()))
    functions = [_function_named(subject) for subject in subjects_of_services() if " " not in subject]
    defaults = {id(function.__code__): _defaults(function) for function in functions if function is not None}
    execute = BatchExecutor.execute
    apply_command = AdminCommands._apply
    apply_operation = KeyValue.apply

    def on_call(frame: FrameType, *_: object) -> None:
        if id(frame.f_code) in defaults:
            given = [name for name, default in defaults[id(frame.f_code)].items() if frame.f_locals[name] != default]
            usage.calls.setdefault(frame.f_code, set()).update(given)

    def read_field(self: object, name: str) -> object:
        usage.fields.add(name)
        return object.__getattribute__(self, name)

    def on_batch(self, batch):
        usage.requests.update([request.message.kind for request in batch.requests])
        usage.rules.update([rule[0] for rule in self.state.in_force.policy.rules])
        usage.settings.update(self.state.in_force.settings)
        return execute(self, batch)

    def on_command(self, proposal, at):
        apply_command(self, proposal, at)
        usage.commands.add(proposal.kind)

    def on_operation(self, ctx, operation):
        result = apply_operation(self, ctx, operation)
        usage.opcodes.add(unpackb(operation)[0])
        return result

    with (
        patch.object(Prices, "__getattribute__", read_field),
        patch.object(Rules, "__getattribute__", read_field),
        patch.object(BatchExecutor, "execute", on_batch),
        patch.object(AdminCommands, "_apply", on_command),
        patch.object(KeyValue, "apply", on_operation),
    ):
        tracer = sys.gettrace()
        sys.settrace(on_call)
        try:
            _run_histories()
        finally:
            sys.settrace(tracer)
    return usage
