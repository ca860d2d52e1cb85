"""The members' joint decisions: proposals, policy, membership, revocation and the audit trail.

This package performs no I/O, and imports only `bft.state` and `bft.protocol`.

Results depend on this package: tests/golden/test_executions.py tells whether a change is safe.
"""
