"""Proofs that anybody can verify offline: receipts, state proofs, epoch-change proofs, the audit trail."""
