"""Fetching receipts and state proofs. The SDK imports this package on first use."""
