"""A cluster's settings as an operator sees them: the first values of cluster.toml, and the changes since."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from bft.bounds import Bounds
from bft.config import ClusterConfig
from bft.config.release_import import LoadedService, loaded
from bft.config.settings import PROTOCOL, Option, value_of
from bft.errors import ConfigurationError
from bft.governance.settings import decode_settings
from bft.rules.limits import TIMEOUTS
from bft.service.loader import ServiceNotFound
from bft.service.store_hooks import StoreHooks

_EFFECTS: Final = {
    "history_seconds": "older history is REMOVED for good, unless the value is 0",
    "history_bytes": "history beyond that is REMOVED for good",
}


class Setting(NamedTuple):
    """A setting in force."""

    key: str
    value: Option
    bounds: Bounds | None  #: None: the setting stays as the cluster was founded


def settings_in_force(cluster: ClusterConfig, changed: Mapping[str, int]) -> list[Setting]:
    """The keys of `[protocol]`, and then the service's options; their defaults only if the service is installed."""
    hooks = StoreHooks()
    with suppress(ServiceNotFound), loaded(cluster.service) as code:
        service = code.create(cluster.service_options)
        hooks = service if isinstance(service, StoreHooks) else hooks
    parameters = {key: changed.get(key, value_of(cluster.parameters, key)) for key in PROTOCOL}
    limits = {key: value for key, value in changed.items() if key not in TIMEOUTS}
    options = {**hooks.first_limits, **cluster.service_options, **limits}
    return [
        *[Setting(key, value, TIMEOUTS.get(key)) for key, value in parameters.items()],
        *[Setting(key, value, hooks.limit_bounds.get(key)) for key, value in sorted(options.items())],
    ]


def check_service_options(service: str, options: Mapping[str, Option]) -> None:
    """Raises ConfigurationError if the service is installed on this machine, and would not start with the options."""
    with suppress(ServiceNotFound), loaded(service) as code:
        _check_options(code, options)


def _check_options(code: LoadedService, options: Mapping[str, Option]) -> None:
    for key, bounds in (code.cls.limit_bounds if issubclass(code.cls, StoreHooks) else {}).items():
        if key in options and not (type(value := options[key]) is int and bounds.admits(value)):
            raise ConfigurationError(f'--service-option: "{key}" must be {bounds}')
    try:
        code.create(options)
    except ServiceNotFound as error:
        raise ConfigurationError(f"{error}: check --service-option") from error


def describe_settings(command: bytes) -> list[str]:
    """A heading, and a line for each value that a command sets."""
    lines = [
        f"{key} = {value}" + (f": {_EFFECTS[key]}" if key in _EFFECTS else "")
        for key, value in decode_settings(command).items()
    ]
    return ["change the settings:", *lines]
