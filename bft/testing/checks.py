"""The observer of the harness and of `bft dev`, which finds mistakes that a replica has to accept."""

from collections.abc import Callable
from typing import Final, TypeVar

from bft.execution.service_calls import ServiceCalls
from bft.testing.mistakes import Mistakes
from bft.testing.nondeterminism.watch import DeterminismWatch

T = TypeVar("T")


class Checks(Mistakes):
    """Treats an author's mistake like an exception of the service: the call is undone, and `calls.on_bug` is told."""

    def __init__(self, calls: ServiceCalls, *, checks_determinism: bool = True) -> None:
        super().__init__()
        self.checks_determinism = checks_determinism
        self._calls: Final = calls
        self._watch: Final = DeterminismWatch(calls)

    def run(self, function: Callable[..., T], arguments: tuple[object, ...]) -> T:
        def watched(*with_observer: object) -> T:
            try:
                if self.checks_determinism:
                    return self._watch.run(function, with_observer)
                return function(*with_observer)
            except Exception as error:  # no finding may hide a failure of the machine
                self._calls.raise_if_local(error, is_ordered=True)
                raise

        return super().run(watched, arguments)
