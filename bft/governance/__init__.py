"""What the members decide together: proposals, the policy, changes of members; revocation; the audit trail.  Pure."""
