"""The only way into a service's code, which may raise anything."""

from collections import Counter
from collections.abc import Callable, Sequence
from decimal import localcontext
from itertools import compress
from typing import Any, Final, TypeVar

from bft.errors import ApplicationError
from bft.execution.activity import Activity
from bft.execution.call_stack import within_depth
from bft.rules.limits import CALL_DEPTH_MAX, RESULT_BYTES_MAX
from bft.rules.refusals import RefusalKind
from bft.rules.versions import Rules
from bft.service import StateMachine
from bft.service.results import encode_ok, encode_refusal, is_ok
from bft.service.scalars import ARITHMETIC
from bft.service.store_hooks import StoreHooks
from bft.service.typed import operation_names
from bft.state.blocks import StateDamage
from bft.state.store import Store

T = TypeVar("T")


class ServiceCalls:
    """Calls a service, and distinguishes the service's own failures from failures of this machine."""

    def __init__(self, service: StateMachine, store: Store) -> None:
        self.service = service  # a replay replaces it where another release took effect
        self.has_hooks: Final = isinstance(service, StoreHooks)
        self.hooks: Final = hooks_of(service)
        # Receives the service's exceptions, which clients never see.
        self.on_bug: Callable[[BaseException], None] = lambda _: None
        # Is called before the service's code runs, and with None afterwards unless the replica has to stop.
        self.on_activity: Callable[[Activity | None], None] = lambda _: None
        # The exceptions that signals cause in this process.  A replica has none, because its event loop takes signals.
        self.interrupts: tuple[type[BaseException], ...] = ()
        self.counts: Final[Counter[tuple[str, bool]]] = Counter()  # by typed operation, and whether it succeeded
        self._blocks: Final = store.blocks
        self._keys: Final = store.application

    def guarded(
        self,
        function: Callable[..., Any],
        arguments: tuple[object, ...],
        *,
        check: Callable[[Any], T],
        on_failure: Callable[[BaseException], T],
        is_ordered: bool,
    ) -> T:
        """Return `check` of the function's result, or `on_failure` of the exception that either of them raises.

        An exception that only passed through the service's frames is raised again: damage, a failure of the disk, or an
        interrupt.  So is MemoryError if the call `is_ordered` and thus decides the state, because the other replicas
        may not have run out of memory.
        """
        try:
            if self.has_hooks:
                return check(function(*arguments))
            if not self._keys.rules.fixes_arithmetic:
                return check(within_depth(function, *arguments))
            with localcontext(ARITHMETIC):
                return check(within_depth(function, *arguments))
        except BaseException as error:
            self.require_intact()
            if isinstance(error, (StateDamage, *self.interrupts)) or (is_ordered and isinstance(error, MemoryError)):
                raise
            return on_failure(error)

    def count(self, operations: Sequence[bytes], results: Sequence[bytes]) -> None:
        """Count the calls or queries that have a result, for the status."""
        if not self.has_hooks and (names := operation_names(self.service, operations)):
            self.counts.update(compress(zip(names, map(is_ok, results), strict=False), names))

    def require_intact(self) -> None:
        """Raise the error that interrupted a read or a write of the blocks, even if a service has caught it."""
        if self._blocks.failure is not None:
            raise self._blocks.failure

    def failure_result(self, error: BaseException, rules: Rules, *, is_reported: bool = True) -> bytes:
        """Return the encoded result for a service's refusal or bug.

        The result of a bug does not name the exception's class, which depends on libraries and on Python's version.
        """
        if isinstance(error, RecursionError):
            return encode_refusal(RefusalKind.TOO_DEEP.error(depth_max=CALL_DEPTH_MAX), rules)
        if isinstance(error, ApplicationError):
            try:
                return encode_refusal(error, rules)
            except (AttributeError, TypeError, ValueError) as malformed:
                error = malformed.with_traceback(error.__traceback__)
        if is_reported:
            self.on_bug(error)
        return encode_refusal(RefusalKind.INTERNAL.error(), rules)


def hooks_of(service: StateMachine) -> StoreHooks:
    """Return the hooks of the key-value service, or the defaults for any other service."""
    return service if isinstance(service, StoreHooks) else StoreHooks()


def checked_result(value: object) -> bytes:
    """Encode what a service returned.  Raises TypeError, or ApplicationError if the value is too long."""
    if type(value) is not bytes:
        raise TypeError("a service returns bytes")
    if len(value) > RESULT_BYTES_MAX:
        raise RefusalKind.RESULT_TOO_LARGE.error(bytes_max=RESULT_BYTES_MAX)
    return encode_ok(value)


def unchecked(value: Any) -> Any:
    """The `check` for a result that needs none."""
    return value
