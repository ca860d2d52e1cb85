"""FROZEN: the message that a result holds for a refusal."""

from bft.errors import ApplicationError


def text_of(error: ApplicationError) -> str:
    """Version 1: the refusal's text."""
    return error.message
