"""The results of calls and reads."""

from typing import Final, Literal, NamedTuple, TypeAlias

from bft.client._errors import NoReceipt
from bft.client._vouchers import Vouchers
from bft.proofs.receipt import Receipt

Consistency: TypeAlias = Literal["linearizable", "ordered", "stale"]  #: how a read is served


class Result(NamedTuple):
    """The answer to one operation, reported by at least one correct replica."""

    value: bytes  #: returned by the service
    seq: int  #: the sequence number at which the operation executed, the same at every replica
    vouchers: Vouchers | None = None  #: the replies to the operation's request
    position: int = 0  #: of the operation in the request

    @property
    def receipt(self) -> Receipt:
        """A proof of the result for third parties. Each access builds the receipt and verifies the signatures.

        Raises NoReceipt unless the client was opened with ``ClientSettings(receipts=True)``.  Raises NoReceipt also
        when too few replies are well signed, because a faulty replica may sign badly: late replies count, so try again
        a moment later.
        """
        if self.vouchers is None:
            raise NoReceipt("only a client that is opened with ClientSettings(receipts=True) gets receipts")
        return self.vouchers.receipt(self.position)

    def __repr__(self) -> str:
        return f"Result(value={self.value!r}, seq={self.seq})"


NOTHING: Final = Result(b"", 0)  # for a waiter that needs only a signal


class Read(NamedTuple):
    """The answer to a read, and the consistency with which the read was served."""

    value: bytes  #: returned by the service
    seq: int  #: the value is as of this sequence number; for a fast read, perhaps later
    consistency: Consistency  #: "ordered" also when the replicas did not agree on a fast read
    result: Result | None = None  #: of the ordered operation, for the receipt
