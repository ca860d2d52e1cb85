"""Makes text from a possibly hostile replica or administrator safe to show."""


def plain(text: str) -> str:
    """Text as part of a line. Unprintable characters are escaped, so that the text cannot control the terminal."""
    return "".join([c if c.isprintable() else c.encode("unicode_escape").decode() for c in text])
