"""Notices a subscription that can never receive an event."""

from collections.abc import Collection
from dis import get_instructions
from itertools import pairwise

from bft.errors import ApplicationError
from bft.service import Service
from bft.service.class_check import code_of


def require_topic(service: object, prefix: bytes) -> None:
    """Raise ApplicationError if a typed service has no topic that could match the prefix."""
    if not prefix or not isinstance(service, Service):
        return
    topics = service._topics
    if any(prefix.startswith(each.prefix()) or each.prefix().startswith(prefix) for each in topics.values()):
        return
    if not _may_emit_untyped(type(service), topics):
        advice = f"expected one of {', '.join(sorted(topics))}" if topics else "declare one with Topic"
        name = prefix.decode(errors="replace")
        raise ApplicationError("unknown_topic", f"{type(service).__name__} has no topic {name!r}: {advice}")


def _may_emit_untyped(service: type, topics: Collection[str]) -> bool:
    """Return whether the service calls `emit` on anything but its topics, because `ctx.emit` accepts any topic."""
    emitting = [code for code in code_of(service) if "emit" in code.co_names]
    pairs = [pair for code in emitting for pair in pairwise(get_instructions(code))]
    return any(attribute.argval == "emit" and owner.argval not in topics for owner, attribute in pairs)
