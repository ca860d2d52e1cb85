"""The settings that members can change while the cluster is running: the two timeouts and the service's limits.

The initial values are in cluster.toml.  The replicated state only contains the values that admin commands have set
since, so no result depends on a release's defaults.  Both a command and the stored form are text with the keys in
order, for example "history_seconds=3600 request_timeout_ms=4000".  A command specifies absolute values rather than a
difference, so it has the same effect whatever was approved in the meantime.
"""

import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Final

from bft.protocol.parameters import MS, Parameters
from bft.protocol.rules.bounds import Bounds
from bft.protocol.rules.limits import TIMEOUTS
from bft.protocol.rules.refusals import RefusalKind

_SETTING: Final = re.compile(rb"([a-z_]{1,64})=(0|[1-9][0-9]{0,17})")


def encode_settings(settings: Mapping[str, int]) -> bytes:
    """Encode settings in the form used both by the admin command and in the replicated state."""
    return " ".join([f"{key}={value}" for key, value in sorted(settings.items())]).encode()


def decode_settings(encoded: bytes) -> dict[str, int]:
    """Decode settings.  Raises ValueError unless they are in canonical form."""
    matches = map(_SETTING.fullmatch, encoded.split(b" "))
    settings = {match[1].decode(): int(match[2]) for match in matches if match}
    if encode_settings(settings) != encoded:
        raise ValueError("settings must be written as key=number, with each key once and in order")
    return settings


def validated_change(command: bytes, service_limits: Mapping[str, Bounds]) -> dict[str, int]:
    """Return the values that a command sets.  Raises ApplicationError if any is not changeable or out of range."""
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
    """Return the initial parameters `first`, updated with any timeouts in `changed`."""
    request_ms, view_change_ms = map(changed.get, TIMEOUTS)
    return replace(
        first,
        request_timeout_ns=first.request_timeout_ns if request_ms is None else request_ms * MS,
        view_change_timeout_ns=first.view_change_timeout_ns if view_change_ms is None else view_change_ms * MS,
    )
