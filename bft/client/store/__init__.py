"""The client's methods for the key-value store: keys, leases and locks."""
