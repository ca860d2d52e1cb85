"""A release that lends a cluster the services of the tests, whose own package is too large to be a release.

The replicas treat `tests` as a library, so they execute the very classes that a test has imported.
"""

from importlib import import_module

_MODULES = {
    "Almanac": "tests.helpers.almanac",
    "Counter": "tests.integration.test_call_counts",
    "Dice": "tests.integration.test_sdk_disagreement",
    "Emitter": "tests.helpers.emitter",
    "Notes": "tests.campaigns.attacks.notes",
    "Office": "tests.golden.executions.user_roles",
    "Post": "tests.golden.executions.subscribers",
    "Registry": "tests.helpers.registry",
    "Yard": "tests.golden.executions.table_reads",
}


def __getattr__(name: str) -> object:
    if name not in _MODULES:
        raise AttributeError(name)
    return getattr(import_module(_MODULES[name]), name)
