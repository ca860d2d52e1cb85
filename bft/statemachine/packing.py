"""MessagePack for code that several threads may run, such as clients.

Making a packer costs more than encoding a short message, so all callers share one.  That is safe only with msgpack's
compiled part, which holds the interpreter's lock while it encodes.
"""

from collections.abc import Callable
from typing import Any, Final

from msgpack import Packer, packb

encode: Final[Callable[[Any], bytes]] = packb if Packer.__module__ == "msgpack.fallback" else Packer().pack
