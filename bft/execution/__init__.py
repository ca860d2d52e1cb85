"""Turns committed batches into results: sessions, the agreed time, the service and its state.  Pure."""
