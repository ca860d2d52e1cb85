"""OpenTelemetry spans for a client's calls. There is no overhead unless the `tracing` extra is installed."""

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, TypeVar

from bft.client._result import Read, Result
from bft.errors import BftError

if TYPE_CHECKING:
    from opentelemetry.trace import Tracer

T = TypeVar("T", Result, Read)


def tracer() -> "Tracer | None":
    """Return the process's tracer, or None if OpenTelemetry is not installed."""
    try:
        from opentelemetry import trace  # noqa: PLC0415 (an optional dependency)
    except ImportError:
        return None
    return trace.get_tracer("bft.client")


def has_provider() -> bool:
    """Return whether the program has set up a tracer provider. Without one, creating spans would only waste time.

    Call this only if `tracer` found OpenTelemetry.
    """
    from opentelemetry import trace  # noqa: PLC0415 (as above)

    return not isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider)


async def traced(tracer: "Tracer", name: str, call: Callable[[], Awaitable[T]], *, cluster: str, operation: bytes) -> T:
    """Await ``call`` in a span, which records the sequence number and how a read was served, or the error."""
    from opentelemetry.trace import SpanKind  # noqa: PLC0415 (as above)

    attributes: dict[str, str | int] = {"bft.cluster": cluster, "bft.operation.size": len(operation)}
    with tracer.start_as_current_span(name, kind=SpanKind.CLIENT, attributes=attributes) as span:
        try:
            result = await call()
        except BftError as error:
            span.set_attribute("error.type", type(error).__name__)
            span.set_attribute("bft.ambiguous", bool(getattr(error, "ambiguous", False)))
            raise
        span.set_attribute("bft.seq", result.seq)
        if isinstance(result, Read):
            span.set_attribute("bft.was_ordered", result.was_ordered)
        return result
