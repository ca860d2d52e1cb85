"""The members' joint decisions: proposals, policy, membership, revocation and the audit trail.  Performs no I/O.

Results depend on this package: tests/golden/test_executions.py tells whether a change is safe.
"""
