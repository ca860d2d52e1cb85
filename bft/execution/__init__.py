"""Turning committed batches into results: sessions, agreed time, the service and its state.  Performs no I/O.

Results depend on this package: tests/golden/test_executions.py tells whether a change is safe.
"""
