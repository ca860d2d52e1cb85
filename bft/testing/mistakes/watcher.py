"""`MistakeWatcher`, which gives every call of a service a `Review`."""

from collections.abc import Callable
from typing import Any, Final

from bft.execution.workspace import Workspace
from bft.protocol.contract.call_stack import CURRENT
from bft.protocol.contract.events import Subscription
from bft.protocol.contract.state_machine import Context, ReadContext
from bft.protocol.contract.store_hooks import PollResult
from bft.testing.mistakes.index_types import IndexTypes
from bft.testing.mistakes.interception import intercepted, watched_context
from bft.testing.mistakes.review import Review
from bft.testing.mistakes.topics import require_topic


class MistakeWatcher:
    """Stands between one state and its service."""

    def __init__(self, workspace: Workspace) -> None:
        self._workspace: Final = workspace
        self._calls: Final = workspace.calls
        self._plain_apply: Final = workspace.calls.apply
        self._plain_guarded: Final = workspace.calls.guarded
        self._plain_poll: Final = workspace.events.poll
        self._index_types: Final = IndexTypes()

    def install(self) -> None:
        """Watch all later calls.  The key-value service has no use for this."""
        if not self._calls.has_hooks:
            vars(self._calls).update(apply=self._apply, guarded=self._guarded)
            vars(self._workspace.events).update(poll=self._poll)

    def _apply(self, context: Context, operation: bytes) -> Any:
        return self._reviewed(context, lambda ctx: self._plain_apply(ctx, operation))

    def _guarded(self, function: Callable[..., Any], arguments: tuple[object, ...], **options: Any) -> Any:
        context = arguments[0] if arguments else None
        # Outside a series, `guarded` starts one and then comes here again.
        if CURRENT.get() is None or not isinstance(context, ReadContext):
            return self._plain_guarded(function, arguments, **options)
        raising = options | {"on_failure": _raise}
        try:
            return self._reviewed(context, lambda ctx: self._plain_guarded(function, (ctx, *arguments[1:]), **raising))
        except BaseException as error:  # noqa: BLE001 - as in `ServiceCalls.guarded`
            self._calls.raise_if_local(error, is_ordered=options["is_ordered"])
            return options["on_failure"](error)

    def _reviewed(self, context: ReadContext, run: Callable[[Any], Any]) -> Any:
        review = Review(type(self._calls.service), self._index_types)
        try:
            with intercepted(review):
                result = run(watched_context(context, review))
        except Exception as error:
            self._calls.raise_if_local(error, is_ordered=True)
            review.on_failure(error)
            raise
        review.on_success(result)
        return result

    def _poll(self, context: ReadContext, question: bytes, since: int, *, next_offset: int) -> PollResult:
        require_topic(self._calls.service, Subscription.decode(question).topic_prefix)
        return self._plain_poll(context, question, since, next_offset=next_offset)


def _raise(error: BaseException) -> None:
    raise error
