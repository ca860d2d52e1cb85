"""Searches many runs for a violation or for the worst attack, and shrinks a failing run."""
