"""Reads TOML tables key by key: types checked, unknown keys refused with the key that was probably meant."""

import re
import tomllib
from collections.abc import Collection, Mapping
from difflib import get_close_matches
from pathlib import Path
from typing import Annotated, Any, Final, TypeVar

from msgspec import Meta, ValidationError, convert

from bft.config.addresses import Address
from bft.errors import ConfigurationError, EnvironmentFailure, OtherFormat

T = TypeVar("T")

FORMAT_VERSION: Final = 1  # of every TOML file; a file of a later format says so by the key `format`
UNITS: Final = {"TiB": 1 << 40, "GiB": 1 << 30, "MiB": 1 << 20, "KiB": 1 << 10, "B": 1}
_SIZE: Final = re.compile(rf"([0-9]{{1,19}}) ?({'|'.join(UNITS)})")
_Text = Annotated[str, Meta(min_length=1)]
_Tables = Annotated[list[dict[str, Any]], Meta(min_length=1)]


def read_file(path: Path) -> bytes:
    """The content of a file. Raises EnvironmentFailure if the file cannot be read."""
    try:
        return path.read_bytes()
    except OSError as error:
        raise EnvironmentFailure.of_file(path, error) from error


def read_toml(path: Path) -> dict[str, Any]:
    """The content of a TOML file. Raises ConfigurationError, or EnvironmentFailure if the file cannot be read."""
    return parse_toml(read_file(path), path)


def parse_toml(content: bytes, path: Path) -> dict[str, Any]:
    """As `read_toml`, for bytes that were read from `path`."""
    try:
        values = tomllib.loads(content.decode())
    except (tomllib.TOMLDecodeError, UnicodeDecodeError, RecursionError) as error:
        raise ConfigurationError(f"{path}: not valid TOML: {' '.join(str(error).split())}") from error
    found = Table(values, str(path), values).integer("format", FORMAT_VERSION, least=1)
    if found != FORMAT_VERSION:
        raise ConfigurationError(str(OtherFormat(path, found, FORMAT_VERSION)))
    return {key: value for key, value in values.items() if key != "format"}


class Table:
    """A table of a TOML file that may have no other keys than `keys`.

    `origin` names the source of the values in error messages: the file, and the table within.  `overrides` are texts
    that replace values; each override has a separate origin.
    """

    def __init__(
        self,
        values: Mapping[str, Any],
        origin: str,
        keys: Collection[str],
        overrides: Mapping[str, tuple[str, str]] | None = None,
    ) -> None:
        for key in values:
            if key not in keys:
                near = get_close_matches(key, keys, n=1)
                hint = f'; did you mean "{near[0]}"?' if near else ""
                raise ConfigurationError(f'{origin}: unknown key "{key}"{hint}')
        self._values = values
        self._origin = origin
        self._overrides = overrides or {}

    def __contains__(self, key: str) -> bool:
        return key in self._values or key in self._overrides

    def fail(self, key: str, problem: str) -> ConfigurationError:
        """The error that reports `problem` with the value of `key`."""
        if key in self._overrides:
            return ConfigurationError(f"{self._overrides[key][0]}: {problem}")
        return ConfigurationError(f'{self._origin}: "{key}" {problem}')

    def text(self, key: str, default: str | None = None) -> str:
        """A string that is not empty."""
        return self._typed(key, _Text, "must be a non-empty string in quotes", default)

    def texts(self, key: str) -> list[str]:
        return self._typed(key, list[str], 'must be a list of strings, as in ["a", "b"]')

    def hex(self, key: str) -> bytes:
        try:
            return bytes.fromhex(self._get(key, None))
        except (ValueError, TypeError):
            raise self.fail(key, "must be hexadecimal digits in quotes") from None

    def integer(self, key: str, default: int | None = None, *, least: int = 0) -> int:
        value = self._get(key, default)
        if isinstance(value, str) and key in self._overrides and value.isdecimal():
            value = int(value)
        if not isinstance(value, int) or isinstance(value, bool) or not least <= value < 2**63:
            raise self.fail(key, f"must be a whole number from {least} up")
        return value

    def size(self, key: str, default: str | None = None) -> int:
        """A number of bytes, from a text with a unit."""
        value = self._get(key, default)
        match = _SIZE.fullmatch(value) if isinstance(value, str) else None
        if match is None:
            raise self.fail(key, f'must be a whole number and one of {", ".join(UNITS)}, as in "100 MiB"')
        return int(match[1]) * UNITS[match[2]]

    def flag(self, key: str, *, default: bool | None = None) -> bool:
        return self._typed(key, bool, "must be true or false", default)

    def choice(self, key: str, choices: Collection[str], default: str) -> str:
        value = self._get(key, default)
        if value not in choices:
            raise self.fail(key, f"must be one of {', '.join(choices)}")
        return str(value)

    def address(self, key: str, default: Address | None = None) -> Address:
        value = self._typed(key, str, 'must be an address as "host:port"', None if default is None else str(default))
        try:
            return Address.parse(value)
        except ValueError as error:
            raise self.fail(key, f"is wrong: {error}") from error

    def path(self, key: str, base: Path, default: str | None = None) -> Path:
        """A path; a relative one starts at `base`."""
        return base / self.text(key, default)

    def tables(self, key: str) -> list[dict[str, Any]]:
        return self._typed(key, _Tables, f"must be one table or more, each headed [[{key}]]")

    def table(self, key: str) -> Mapping[str, Any]:
        """A table that may be absent."""
        return self._typed(key, dict[str, Any], f"must be a table, headed [{key}]", {})

    def _typed(self, key: str, kind: type[T], problem: str, default: T | None = None) -> T:
        try:
            return convert(self._get(key, default), kind)
        except ValidationError:
            raise self.fail(key, problem) from None

    def _get(self, key: str, default: object) -> Any:
        if key in self._overrides:
            return self._overrides[key][1]
        value = self._values.get(key, default)
        if value is None:
            raise ConfigurationError(f'{self._origin}: "{key}" is missing')
        return value
