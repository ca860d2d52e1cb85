"""Turns committed batches into results: sessions, agreed time, calls to the service, `state`, `governance`, `journal`.

It performs no I/O, and imports only `bft.consensus` and `bft.protocol`, never a service.

Results depend on this package: tests/golden/test_executions.py tells whether a change is safe.
"""
