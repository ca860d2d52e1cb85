"""Where passphrases and PINs come from: a variable of the environment if the variable is set, otherwise the terminal.

A process remembers each typed secret that was right, so that one command asks once for both keys of a member.
"""

import os
from collections.abc import Callable
from getpass import getpass
from pathlib import Path
from typing import Final, TypeVar

from bft_crypto.keys import InvalidKey

PASSPHRASE: Final = "BFT_PASSPHRASE"  # noqa: S105 (the name of a variable)
NEW_PASSPHRASE: Final = "BFT_NEW_PASSPHRASE"  # noqa: S105 (likewise)
PIN: Final = "BFT_PIN"
SECRET_VARIABLES: Final = frozenset({PASSPHRASE, NEW_PASSPHRASE, PIN})

_T = TypeVar("_T")

_passphrases: dict[str, bytes] = {}  # by the variable in whose place the passphrase was typed
_pins: dict[str, bytes] = {}  # by token: a token counts wrong PINs, so no token is offered the PIN of another


def choose_passphrase(path: Path, variable: str) -> bytes:
    """The passphrase with which to encrypt the key at `path`; typed twice on a terminal.  Raises InvalidKey."""
    if given := _given(variable):
        return given
    if variable not in _passphrases:
        typed = _ask(f"new passphrase for {path}", variable)
        if _ask("same passphrase again", variable) != typed:
            raise InvalidKey("the two passphrases differ: try again")
        _passphrases[variable] = typed
    return _passphrases[variable]


def with_passphrase(path: Path, decrypt: Callable[[bytes], _T | None]) -> _T:
    """The result of `decrypt`, which returns None for a wrong passphrase.  Raises InvalidKey."""
    if given := _given(PASSPHRASE):
        result = decrypt(given)
        if result is None:
            raise InvalidKey(f"the passphrase in {PASSPHRASE} does not open {path}")
        return result
    for remembered in _passphrases.values():
        result = decrypt(remembered)
        if result is not None:
            return result
    typed = _ask(f"passphrase for {path}", PASSPHRASE)
    result = decrypt(typed)
    if result is None:
        raise InvalidKey(f"this passphrase does not open {path}")
    _passphrases[PASSPHRASE] = typed
    return result


def with_pin(token: str, log_in: Callable[[bytes], _T]) -> _T:
    """The result of `log_in`, which is called once and raises for a wrong PIN.  Raises InvalidKey."""
    if given := _given(PIN):
        return log_in(given)
    pin = _pins.pop(token, None) or _ask(f"PIN of {token}", PIN)
    result = log_in(pin)
    _pins[token] = pin
    return result


def _given(variable: str) -> bytes:
    return os.fsencode(os.environ.get(variable, ""))


def _ask(what: str, variable: str) -> bytes:
    if not (os.isatty(0) or os.isatty(2)):
        raise InvalidKey(f"there is no terminal on which to ask for the {what}: set {variable}")
    try:
        typed = getpass(f"Enter the {what}: ")
    except EOFError:
        typed = ""
    if not typed:
        raise InvalidKey(f"nothing was entered as the {what}")
    return os.fsencode(typed)
