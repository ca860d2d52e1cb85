"""Turns committed batches into results: sessions, agreed time, calls to the service, and the journal that is kept.

It performs no I/O.  It may import `bft.governance`, `bft.journal` and the folders below them, but never a service.

Results depend on this package: tests/golden/test_executions.py tells whether a change is safe.
"""
