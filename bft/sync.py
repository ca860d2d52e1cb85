"""The SDK for code without an event loop.  `bft.sync.connect` is the blocking equivalent of `bft.connect`.

Example::

    with bft.sync.connect("demo") as client:
        client.put(b"greeting", b"hello")

Each client runs on a dedicated thread, and can safely be used from many threads at the same time.
"""

from bft.client.sync import SyncClient, SyncReceiptClient, connect

__all__ = ["SyncClient", "SyncReceiptClient", "connect"]
