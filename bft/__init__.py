"""A PBFT replicated state machine service, with an SDK.

Use `connect` to create a `Client`::

    async with bft.connect("demo") as client:
        await client.put(b"greeting", b"hello")
"""

# `bft.client.__all__` is the only list of the names that `bft` exports.  To keep `import bft` cheap, the client is
# imported when a public name is first used.  The types are declared in `__init__.pyi`.

from importlib import import_module
from typing import Final

__version__: Final = "0.7.0.dev0"


def __getattr__(name: str) -> object:
    if name == "sync":
        return import_module("bft.sync")
    # `from bft import errors` also calls this function first, and must not load the client into a replica.
    if name[:1].isupper() or name in ("connect", "jsonable", "__all__"):
        client = import_module("bft.client")
        if name == "__all__" or name in client.__all__:
            return getattr(client, name)
    raise AttributeError(f"module 'bft' has no attribute {name!r}")


def __dir__() -> list[str]:
    return sorted({*import_module("bft.client").__all__, "__version__", "sync"})
