"""The contract between a replica and any service: `StateMachine`, contexts, results, events and grants.

Results depend on this package: tests/golden/test_executions.py tells whether a change is safe.
"""
