"""Checkers for the properties that must hold in every run.  `invariants` sees each event and calls the others."""
