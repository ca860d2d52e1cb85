# The types of what `__init__.py` imports lazily. A stub, so that the modules below never seem to import the client.
from bft import sync as sync
from bft.client import *  # noqa: F403 (the one list is `bft.client.__all__`)

__version__: str
