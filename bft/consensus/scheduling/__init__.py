"""Decides which requests are kept, relayed and proposed.

This package contains the request pool, admission control and batching.  It performs no I/O.
The cost model is in `bft.protocol.cost`, because clients use it too.
"""
