"""The SDK for code without an event loop.  `bft.sync.connect` is the blocking equivalent of `bft.connect`.

Example::

    client = bft.sync.connect("demo")
    client.put(b"greeting", b"hello")

A client can safely be used from many threads at the same time, and from forked processes.  It runs on a dedicated
thread in each process that uses it.
"""

from bft.client.sync import SyncClient, SyncReceiptClient, connect

__all__ = ["SyncClient", "SyncReceiptClient", "connect"]
