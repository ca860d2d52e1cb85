"""The object that stands for a typed service in a client.  Only a program that has a service's class loads `typed`."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from bft.service.topics import Topic
    from bft.service.typed import Operation, Service


class _StandIn(SimpleNamespace):
    def __getattr__(self, name: str) -> object:
        known = ", ".join(sorted(vars(self)))
        raise AttributeError(f"the service has no operation or topic {name!r} for clients: expected one of {known}")


def stand_in(
    service: "type[Service]",
    operation_for: Callable[["Operation[Any, ..., Any]"], object],
    topic_for: Callable[["Topic[Any]"], object],
) -> Any:
    """Return a client-side proxy with an attribute for each operation and topic of the service.

    Raises TypeError if `service` is not a subclass of `Service`.
    """
    if not (isinstance(service, type) and hasattr(service, "_operations") and hasattr(service, "_topics")):
        raise TypeError(f"expected a subclass of bft.service.Service, got {service!r}")
    operations = {each.name: operation_for(each) for each in service._operations.values()}
    return _StandIn(**operations, **{name: topic_for(each) for name, each in service._topics.items()})
