"""Decides which requests are kept, relayed and proposed.

This package contains the cost model, the request pool, admission control and batching.  It performs no I/O.
"""
