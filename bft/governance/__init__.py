"""Admin commands: approvals, access control, revocation, membership, the audit trail.  Pure."""
