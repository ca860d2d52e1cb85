"""The only error with which a service refuses an operation."""

from typing import Final

CODE_LENGTH_MAX: Final = 32
MESSAGE_LENGTH_MAX: Final = 256


class OperationRefused(Exception):
    """A service raises OperationRefused to refuse an operation: the operation's writes are rolled back.

    The client gets a `bft.ApplicationError` with `code` and `message`.  `code` is 1..32 printable ASCII characters; a
    message beyond 256 characters is cut.
    """

    def __init__(self, code: str, message: str = "") -> None:
        if not (0 < len(code) <= CODE_LENGTH_MAX and code.isascii() and code.isprintable()):
            raise ValueError(f"an error code is 1..{CODE_LENGTH_MAX} printable ASCII characters, not {code!r}")
        super().__init__(code, message)
        self.code: Final = code
        # A lone surrogate has no UTF-8 form and would fail when the result is encoded.
        self.message: Final = message.encode("utf-8", "backslashreplace").decode()[:MESSAGE_LENGTH_MAX]

    def __str__(self) -> str:
        return f"{self.code}: {self.message}" if self.message else self.code
