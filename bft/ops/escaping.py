"""Makes text from a replica or an administrator, who may be hostile, safe to show."""


def plain(text: str) -> str:
    """Text as part of a line.  Characters that do not print are escaped, so that nobody's words steer the terminal."""
    return "".join([c if c.isprintable() else c.encode("unicode_escape").decode() for c in text])
