"""Presents a cluster's settings to an operator: the initial values from cluster.toml, and later changes."""

from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from bft.common.config import ClusterConfig
from bft.common.config.cluster import KEY_VALUE
from bft.common.config.settings import PROTOCOL, Option, value_of
from bft.errors import ConfigurationError
from bft.governance.settings import decode_settings
from bft.ops.directory import ClusterDirectory
from bft.ops.releases import installed_release, last_in_force, release_with
from bft.protocol.contract.loader import ServiceNotFound
from bft.protocol.contract.store_hooks import StoreHooks
from bft.protocol.rules.bounds import Bounds
from bft.protocol.rules.limits import TIMEOUTS
from bft.releases.inspection import inspect_release

_EFFECTS: Final = {
    "history_seconds": "older history is REMOVED permanently, unless the value is 0",
    "history_bytes": "history beyond this size is REMOVED permanently",
}


class Setting(NamedTuple):
    """A setting in force."""

    key: str
    value: Option
    bounds: Bounds | None  #: the allowed range, or None if the setting cannot be changed after founding


def settings_in_force(cluster: ClusterConfig, changed: Mapping[str, int], directory: Path) -> list[Setting]:
    """Return the `[protocol]` settings, followed by the service's options.

    Options that have their default values are included only if the member's `directory` keeps a release.
    """
    store = None
    release = None
    if cluster.service != KEY_VALUE:
        member = ClusterDirectory.open(directory)
        release = release_with(last_in_force(member), member)
    if release is not None or cluster.service == KEY_VALUE:
        with suppress(ServiceNotFound):
            store = inspect_release(cluster.service, release, options=cluster.service_options).store
    hooks = store or StoreHooks()
    parameters = {key: changed.get(key, value_of(cluster.parameters, key)) for key in PROTOCOL}
    limits = {key: value for key, value in changed.items() if key not in TIMEOUTS}
    options = {**hooks.first_limits, **cluster.service_options, **limits}
    return [
        *[Setting(key, value, TIMEOUTS.get(key)) for key, value in parameters.items()],
        *[Setting(key, value, hooks.limit_bounds.get(key)) for key, value in sorted(options.items())],
    ]


def check_service_options(service: str, options: Mapping[str, Option]) -> None:
    """Raise ConfigurationError if the service is installed on this machine and would not start with the options."""
    source = installed_release(service, is_confined=False)
    try:
        hooks = inspect_release(service, source).store or StoreHooks()
    except ServiceNotFound:
        return
    for key, bounds in hooks.limit_bounds.items():
        if key not in options:
            continue
        value = options[key]
        if type(value) is not int or not bounds.admits(value):
            raise ConfigurationError(f'--service-option: "{key}" must be {bounds}, got {value!r}')
    try:
        inspect_release(service, source, options=options)
    except ServiceNotFound as error:
        raise ConfigurationError(f"{error}; check --service-option") from error


def describe_settings(command: bytes) -> list[str]:
    """Return a heading, followed by a line for each value that the command sets."""
    lines = [
        f"{key} = {value}" + (f": {_EFFECTS[key]}" if key in _EFFECTS else "")
        for key, value in decode_settings(command).items()
    ]
    return ["change the settings:", *lines]
