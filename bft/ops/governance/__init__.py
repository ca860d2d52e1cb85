"""Changes that require the members' agreement: proposals, membership, replicas, upgrades, and the audit trail."""
