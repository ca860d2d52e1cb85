"""A typed service that uses everything that release 0.2.0 offers.  Released files depend on it, so it never changes.

`first` and `second` are two releases of it.  The upgrade test copies this package and runs it under 0.2.0 as well, so
it imports only public names, and its own modules only relatively.
"""

from .first import Depot

__all__ = ["Depot"]
