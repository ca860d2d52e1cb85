"""Requests to individual replicas without a session, for the journal and for administration."""
