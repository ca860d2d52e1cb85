"""Tries a release on a copy of the state and on recent calls, before an upgrade is proposed."""
