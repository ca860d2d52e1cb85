"""Turning committed batches into results: sessions, agreed time, the service and its state.  Performs no I/O."""
