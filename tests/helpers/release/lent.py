"""A release that lends a cluster the services of the tests, whose own package is too large to be a release.

The replicas treat `tests` as a library, so they execute the very classes that a test has imported.
"""

from importlib import import_module

_SERVICES = ("Almanac", "Counter", "Dice", "Emitter", "Notes", "Office", "Post", "Registry", "Yard")


def __getattr__(name: str) -> object:
    if name not in _SERVICES:
        raise AttributeError(name)
    return getattr(import_module(f"tests.helpers.services.{name.lower()}"), name)
