"""Suggests a command to a user who typed another tool's word for it."""

from collections.abc import Collection
from typing import Final

_SYNONYMS: Final = (
    ("up", "start", "run", "serve", "launch"),
    ("down", "stop", "kill", "shutdown"),
    ("init", "issue", "add", "create", "new"),
    ("status", "show", "list", "ls", "ps", "info", "health"),
    ("upgrade", "apply", "update", "deploy", "reload", "migrate"),
    ("put", "apply", "set", "write"),
    ("get", "show", "read", "cat"),
    ("del", "remove", "delete", "rm"),
    ("call", "invoke", "exec", "execute"),
    ("subscribe", "watch", "listen", "follow", "events"),
)


def synonyms_among(commands: Collection[str], word: str) -> list[str]:
    """Return the commands that mean about the same as `word`."""
    return [name for name in commands if any(word in words and name in words for words in _SYNONYMS)]
