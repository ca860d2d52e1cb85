"""The members' joint decisions: proposals, policy, membership, revocation and the audit trail.  Performs no I/O."""
