"""The settings that the members change while the cluster works: the two timeouts, and the service's limits.

cluster.toml has the first values.  The replicated state has only the values that admin commands have set since, so no
result depends on a release's defaults.  A command and the record are both text, with the keys in order, as in
"history_seconds=3600 request_timeout_ms=4000".  A command names the new values and no difference, so it does the same
whatever was approved in between.
"""

import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from bft.bounds import Bounds
from bft.protocol.parameters import MS, Parameters
from bft.rules.limits import TIMEOUTS
from bft.rules.refusals import RefusalKind

_SETTING: Final = re.compile(rb"([a-z_]{1,64})=(0|[1-9][0-9]{0,17})")


def encode_settings(settings: Mapping[str, int]) -> bytes:
    """The command that sets these values, or the record that has them."""
    return " ".join([f"{key}={value}" for key, value in sorted(settings.items())]).encode()


def decode_settings(encoded: bytes) -> dict[str, int]:
    """Decode the one encoding of some settings.  Raises ValueError."""
    matches = map(_SETTING.fullmatch, encoded.split(b" "))
    settings = {match[1].decode(): int(match[2]) for match in matches if match}
    if encode_settings(settings) != encoded:
        raise ValueError("settings are written as key=number, each key once and in order")
    return settings


def validated_change(command: bytes, service_limits: Mapping[str, Bounds]) -> dict[str, int]:
    """The values that a command sets.  Raises ApplicationError unless each may be changed, and is within its bounds."""
    try:
        change = decode_settings(command)
    except ValueError:
        raise RefusalKind.SETTINGS_MALFORMED.error() from None
    if not change:
        raise RefusalKind.SETTINGS_EMPTY.error()
    changeable = {**service_limits, **TIMEOUTS}
    for key, value in change.items():
        if key not in changeable:
            raise RefusalKind.SETTING_UNKNOWN.error(key=key, choices=" or ".join(sorted(changeable)))
        if not changeable[key].admits(value):
            raise RefusalKind.SETTING_RANGE.error(key=key, floor=changeable[key].floor, ceiling=changeable[key].ceiling)
    return change


def with_timeouts(first: Parameters, changed: Mapping[str, int]) -> Parameters:
    """The parameters in force."""
    request_ms, view_change_ms = map(changed.get, TIMEOUTS)
    return replace(
        first,
        request_timeout_ns=first.request_timeout_ns if request_ms is None else request_ms * MS,
        view_change_timeout_ns=first.view_change_timeout_ns if view_change_ms is None else view_change_ms * MS,
    )
