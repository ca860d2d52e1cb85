"""Everything that the author of a replicated service imports; `bft.testing` has the tools for the tests."""

from msgspec import Meta

from bft.errors import ApplicationError
from bft.rules.limits import CLOCK_ERROR_NS, OPERATION_WORK_MAX
from bft.rules.refusals import DENIED
from bft.service.events import EventRetention, Offset, ServiceEvent
from bft.service.grants import ROOT, Access, Grants
from bft.service.marks import retired, since
from bft.service.newer_values import OlderClassWarning, Unknown
from bft.service.schema import Record
from bft.service.state_machine import Context, ReadContext, ReadStore, ReadWriteStore, StateMachine
from bft.service.tables import Table
from bft.service.timers import Timer, timer
from bft.service.topics import Topic, TopicEvent
from bft.service.typed import Service, operation, query
from bft_crypto.names import tenant_of

__all__ = [
    "CLOCK_ERROR_NS",
    "DENIED",
    "OPERATION_WORK_MAX",
    "ROOT",
    "Access",
    "ApplicationError",
    "Context",
    "EventRetention",
    "Grants",
    "Meta",
    "Offset",
    "OlderClassWarning",
    "ReadContext",
    "ReadStore",
    "ReadWriteStore",
    "Record",
    "Service",
    "ServiceEvent",
    "StateMachine",
    "Table",
    "Timer",
    "Topic",
    "TopicEvent",
    "Unknown",
    "operation",
    "query",
    "retired",
    "since",
    "tenant_of",
    "timer",
]
