"""Converts between bytes and text, and makes text from a possibly hostile replica or administrator safe to display."""

import base64
from typing import Final

_SHOWN_MAX: Final = 400


def plain(text: str) -> str:
    """Escape unprintable characters, so that the text stays on one line and cannot control the terminal."""
    return "".join([c if c.isprintable() else c.encode("unicode_escape").decode() for c in text])


def shortened(text: str) -> str:
    """Truncate text that is too long to display, and say how to see all of it."""
    if len(text) <= _SHOWN_MAX:
        return text
    return f"{text[:_SHOWN_MAX]}... ({len(text)} characters; use --json to see all)"


def as_bytes(text: str) -> bytes:
    """Convert a command-line argument back to the bytes that the shell passed."""
    return text.encode("utf-8", "surrogateescape")


def field(name: str, value: bytes) -> dict[str, str]:
    """Return a JSON field for bytes: a string if they are valid UTF-8, and otherwise base64 under `NAME_base64`."""
    try:
        return {name: value.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": base64.b64encode(value).decode()}
