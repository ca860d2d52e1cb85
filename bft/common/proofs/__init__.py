"""Proofs that anyone can verify offline: receipts, state proofs, epoch-change proofs and the audit trail."""
