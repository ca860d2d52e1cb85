"""Worker processes pickle results and errors: `multiprocessing`, `concurrent.futures` and task queues."""

import inspect
import pickle
from collections.abc import Iterator
from importlib import import_module
from pkgutil import walk_packages

import bft
from bft.errors import BftError

EXAMPLES = {str: "text", int: 3, float: 2.5, bool: True}


def errors_below(kind: type[BftError]) -> Iterator[type[BftError]]:
    for below in kind.__subclasses__():
        yield below
        yield from errors_below(below)


def example_of(kind: type[BftError]) -> BftError:
    """Build an error, passing every parameter of its constructor."""
    if kind.__init__ is Exception.__init__:
        return kind("text")
    positional, named = [], {}
    for parameter in inspect.signature(kind, eval_str=True).parameters.values():
        value = EXAMPLES.get(parameter.annotation, 7)
        if parameter.kind is parameter.KEYWORD_ONLY:
            named[parameter.name] = value
        else:
            positional.append(value)
    return kind(*positional, **named)


def test_every_error_type_survives_pickling() -> None:
    for module in walk_packages(bft.__path__, "bft."):
        if not module.name.endswith("__main__"):
            import_module(module.name)
    kinds = {kind for kind in errors_below(BftError) if kind.__module__.startswith("bft.")}
    assert {bft.Timeout, bft.ApplicationError, bft.NotAuthorised} < kinds
    for kind in kinds:
        error = example_of(kind)
        for protocol in range(pickle.HIGHEST_PROTOCOL + 1):
            came = pickle.loads(pickle.dumps(error, protocol))  # noqa: S301 (our own)
            assert (type(came), str(came), came.args, vars(came)) == (kind, str(error), error.args, vars(error))
