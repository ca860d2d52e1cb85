"""Admin commands and their effects: approvals, access control, revocation, membership, the audit trail.  Pure."""
