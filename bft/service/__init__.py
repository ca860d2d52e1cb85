"""The public API for writing a replicated service.  See `bft.testing` for the tools to test one."""

# A client needs only the encodings in this package, so the framework is imported when a public name is first used.
# That binds all names at once.  A replica does it at its start, so a service's calls never reach `__getattr__` for one.

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from bft.service._public import *  # noqa: F403 (the one list is in that module)
    from bft.service._public import __all__ as __all__
else:
    _FUNCTIONS = ("operation", "places", "query", "retired", "since", "tenant_of", "timer")

    def __getattr__(name: str) -> object:
        # `from bft.service import scalars` also calls this function first, and must not load the framework.
        if name[:1].isupper() or name in _FUNCTIONS or name == "__all__":
            _bind_public_names()
        if name not in globals():
            raise AttributeError(f"module 'bft.service' has no attribute {name!r}")
        return globals()[name]

    def __dir__() -> list[str]:
        _bind_public_names()
        return sorted(globals())

    def _bind_public_names() -> None:
        from bft.service import _public  # noqa: PLC0415 (see above)

        for name in (*_public.__all__, "__all__"):
            globals()[name] = getattr(_public, name)
