"""Decides what a gateway's callers learn from an error of the SDK, whose text is written for an operator."""

import logging
from typing import Final

from bft.client import EventsGone, NoReceipt, NotAuthorised, ReceiptGone, ResultLost
from bft.errors import ApplicationError, BftError, Compacted, Overloaded

# The text of any other error may contain the replicas' addresses, or the paths of the gateway's files.
_PUBLIC: Final = ApplicationError | Compacted | EventsGone | NoReceipt | Overloaded | ReceiptGone | ResultLost
_log: Final = logging.getLogger(__name__)


def public_text(error: BftError) -> str:
    """Return the error's text if callers may see it.  Otherwise log it, and return a summary."""
    if isinstance(error, _PUBLIC):
        return str(error)
    _log.warning("a request to the cluster failed: %s", error)
    if isinstance(error, NotAuthorised):
        return "the cluster refused the gateway; the gateway's log has the reason"
    return "the cluster is unavailable or too slow; the gateway's log has the reason"
