"""Reading and verifying the journal. The SDK imports this package on first use."""
