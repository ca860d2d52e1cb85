"""A replica's persistent data: the WAL of signed statements, the saved state, and recovery from both."""
