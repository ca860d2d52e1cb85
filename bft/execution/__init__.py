"""Turns committed batches into results: sessions, the agreed time, the service and the service's state.  Pure."""
