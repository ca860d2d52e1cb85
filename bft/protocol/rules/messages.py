"""FROZEN: the message that a result contains for a refusal, in addition to its code.

It is the refusal's name and fields, for example `bft:lease_missing {"lease":7}`, from which the reader builds a
sentence.  A service's own refusals keep their text.
"""

from typing import Final

import msgspec.json

from bft.errors import ApplicationError
from bft.protocol.rules.limits import MESSAGE_LENGTH_MAX
from bft.protocol.rules.refusals import RefusalKind

MARK: Final = "bft:"
OWN_TEXT_MARK: Final = "bft:text "  # prepended to a service's own text if that begins with `MARK`
_CUT_MARK: Final = "..."
_as_json: Final = msgspec.json.Encoder(order="sorted").encode


def text_of(error: ApplicationError) -> str:
    """Return a refusal's text, cut short if it is long.  Raises AttributeError if it has none."""
    return _cut(error.message)


def fields_of(error: ApplicationError) -> str:
    """Return a refusal's message: its name and fields, or a service's own text.

    Raises AttributeError if it has neither.
    """
    kind, fields, text = error._bft_refusal or (None, {}, None)  # noqa: SLF001 (set by `RefusalKind.error`)
    # A service may have caught the framework's error and changed its code or text.
    if type(kind) is not RefusalKind or error.code != kind.code or error.message != text:
        text = text_of(error)
        return OWN_TEXT_MARK + text if text.startswith(MARK) else text
    head: str = MARK + kind.lower_name
    if not fields:
        return head
    fields = {name: _cut(value) if isinstance(value, str) else value for name, value in fields.items()}
    while True:
        message = f"{head} {_as_json(fields).decode()}"
        if len(message) <= MESSAGE_LENGTH_MAX:
            return message
        longest = max(sorted(fields), key=lambda name: len(_as_json(fields[name])))
        text = str(fields[longest]).removesuffix(_CUT_MARK)
        fields[longest] = text[: len(text) // 2] + _CUT_MARK


def _cut(text: str) -> str:
    encodable = text.encode("utf-8", "backslashreplace").decode()  # a lone surrogate has no UTF-8 form
    return encodable[:MESSAGE_LENGTH_MAX]
