"""The fuzzer keeps up with new features: it is watched until it has exercised each rule and each public name."""

import gc
import inspect
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import CodeType, FrameType
from unittest.mock import patch

import bft.service
from bft.protocol.rules.versions import Rules
from bft.service import Index
from tests.campaigns.fuzz.search import Run

# No history of a typed service depends on these.
_OUT_OF_REACH = {
    "Rules.opcodes",  # of the key-value store
    "Rules.pads_ahead",  # of the protocol
    "CLOCK_ERROR_NS",  # a promise of the protocol, which does not run here
    "Service.due_ns",  # replicas call `due_ns_by_clock` instead
}


def _functions() -> Iterator[tuple[str, CodeType]]:
    """Yield the public functions, and the public methods and properties that are not mere declarations."""
    for name in bft.service.__all__:
        public = getattr(bft.service, name)
        members = {name: public}
        if inspect.isclass(public) and not inspect.isabstract(public) and not getattr(public, "_is_protocol", False):
            members = {f"{name}.{each}": member for each, member in vars(public).items() if not each.startswith("_")}
        for subject, member in members.items():
            function = inspect.unwrap(getattr(member, "fget", None) or getattr(member, "function", member))
            if inspect.isfunction(function):
                yield subject, function.__code__


class _Watch:
    """A rule has to be read, and a function has to run.  Any other name has to occur in code that has run."""

    def __init__(self) -> None:
        self._rules: set[str] = set()
        self._codes: dict[int, CodeType] = {}

    @contextmanager
    def watching(self) -> Iterator[None]:
        def on_call(frame: FrameType, *_: object) -> None:
            self._codes[id(frame.f_code)] = frame.f_code

        def read(rules: Rules, name: str) -> object:
            self._rules.add(name)
            return object.__getattribute__(rules, name)

        tracer = sys.gettrace()
        gc.disable()  # collecting garbage while tracing is not reliable in every Python 3.11
        sys.settrace(on_call)
        try:
            with patch.object(Rules, "__getattribute__", read):
                yield
        finally:
            sys.settrace(tracer)
            gc.enable()

    def unexercised(self) -> set[str]:
        codes = [code for code in self._codes.values() if Path(code.co_filename).parent.name in ("generated", "fuzz")]
        names = {name for code in codes for name in code.co_names}
        functions = dict(_functions())
        called = {subject for subject, code in functions.items() if id(code) in self._codes}
        names |= {base.__name__ for base in bft.service.Service.__mro__}
        names |= {subject.partition(".")[0] for subject in called}
        rules = {f"Rules.{name}" for name in Rules.__struct_fields__ if name not in self._rules}
        return rules | (functions.keys() - called) | (set(bft.service.__all__) - names)


def test_the_fuzzer_exercises_every_rule_and_every_public_name(monkeypatch):
    """The two additions show that the test notices a new name, and a method that only another class exercises."""
    monkeypatch.setattr(bft.service, "Novelty", object(), raising=False)
    monkeypatch.setattr(bft.service, "__all__", [*bft.service.__all__, "Novelty"])
    monkeypatch.setattr(Index, "has", lambda _: None, raising=False)
    monkeypatch.setattr(Run, "_ask_for_too_much", lambda _: None)  # it would count the calls of the watch
    monkeypatch.setattr("tests.campaigns.fuzz.search.CALL_DEPTH_MAX", 0)  # a RecursionError would end the tracing
    expected = _OUT_OF_REACH | {"Novelty", "Index.has"}
    watch = _Watch()
    for seed in range(20):
        with watch.watching():
            Run(seed, Counter()).tour()
        if watch.unexercised() <= expected:
            break
    assert watch.unexercised() == expected, (
        "use it in tests/campaigns/fuzz/common.py, and predict its effect in model.py"
    )
