"""What a service is doing, for the message of a replica that stops or hangs there."""

from typing import Literal, TypeAlias

from msgspec import Struct

from bft.service.canonical import readable_call

Occasion: TypeAlias = Literal["call", "query", "timer"]
_SHOWN_MAX = 100


class Activity(Struct, frozen=True, array_like=True, gc=False):
    """The service's code is running."""

    occasion: Occasion
    seq: int  # of the batch, or of the last batch
    client_name: str = ""
    number: int = 0  # of the request in its session; 0: nothing was ordered
    operation: bytes = b""  # the request's first
    operations: int = 0

    @property
    def is_ordered(self) -> bool:
        """Whether every start of the replica executes this again."""
        return self.occasion == "timer" or self.number > 0

    def describe(self) -> str:
        """For people; shows no argument, because logs and the admin port show no stored data."""
        if not self.client_name:
            return f"a timer in batch {self.seq}"
        what = (name_of(self.operation) or f"{len(self.operation)} bytes") + and_others(self.operations)
        if not self.number:
            return f"a query of {self.client_name} ({what}) after batch {self.seq}"
        return f"request {self.number} of {self.client_name} ({what}) in batch {self.seq}"


def and_others(operations: int) -> str:
    """Follows the first of a request's operations, which need not be the one to blame."""
    return f" and {operations - 1} more operation{'s' * (operations > 2)}" if operations > 1 else ""


def name_of(operation: bytes) -> str:
    """The name of a typed call, of which the first bytes suffice; "" for other bytes."""
    call = readable_call(operation[:_SHOWN_MAX].partition(b",")[0] + b",{}]")
    return "" if call is None else call.removesuffix("()")
