"""Everything that the author of a replicated service imports; `bft.testing` has the tools for the tests."""

from bft.errors import ApplicationError
from bft.protocol.parameters import CLOCK_ERROR_NS
from bft.service.events import EventRetention, Offset, ServiceEvent
from bft.service.grants import DENIED, ROOT, Access, Grants
from bft.service.state_machine import (
    OPERATION_WORK_MAX,
    Changes,
    Context,
    Poll,
    Quiet,
    ReadContext,
    ReadStore,
    ReadWriteStore,
    StateMachine,
)
from bft_crypto.names import tenant_of

__all__ = [
    "CLOCK_ERROR_NS",
    "DENIED",
    "OPERATION_WORK_MAX",
    "ROOT",
    "Access",
    "ApplicationError",
    "Changes",
    "Context",
    "EventRetention",
    "Grants",
    "Offset",
    "Poll",
    "Quiet",
    "ReadContext",
    "ReadStore",
    "ReadWriteStore",
    "ServiceEvent",
    "StateMachine",
    "tenant_of",
]
