"""The functions of Python whose results differ between replicas, and what to use instead of each."""

import os
import sys
from collections.abc import Iterable
from datetime import date, datetime
from pathlib import Path
from types import BuiltinFunctionType, FrameType
from typing import Final, NamedTuple

from bft.protocol.contract.authorship import Origin, origin_of


class Input(NamedTuple):
    """A kind of hidden input."""

    reason: str
    advice: str
    # The code that may lie between the author's line and the function.  For example, a library's clock is suspect, but
    # its configuration is its own business, and `copy.deepcopy` makes harmless use of `id`.
    through: tuple[Origin, ...] = (Origin.PYTHON,)


_ANY: Final = (Origin.PYTHON, Origin.LIBRARY)
CLOCK: Final = Input("reads the machine's clock", "use `ctx.now`", _ANY)
RANDOM: Final = Input(
    "is random",
    "use `ctx.offset` as an id, `random.Random(ctx.offset)` if clients may predict the value, or an argument",
    _ANY,
)
ZONE: Final = Input("depends on the machine's time zone", "specify a zone, such as `datetime.UTC`", ())
SLEEP: Final = Input("waits for the machine's clock", "schedule a `@timer`")
MACHINE: Final = Input("depends on the machine's environment", "pass the value in `[service_options]` or an argument")
FILE: Final = Input("accesses the machine's files", "keep data in a Table, and constant files in the service's package")
OUTSIDE: Final = Input("reaches outside the replica", "emit an event, and let a subscriber do the work", _ANY)
THREAD: Final = Input("starts a thread", "do the work in the call itself, or schedule a `@timer`")
IDENTITY: Final = Input("differs between processes", "use `hashlib` for a digest, or `ctx.offset` as an id", ())


def _table(*rows: tuple[Input, str, str]) -> dict[tuple[str, str], Input]:
    return {(module, name): kind for kind, module, names in rows for name in names.split()}


_BUILT_IN: Final = _table(
    (CLOCK, "time", "time time_ns monotonic monotonic_ns perf_counter perf_counter_ns clock_gettime clock_gettime_ns"),
    (CLOCK, "time", "process_time process_time_ns thread_time thread_time_ns localtime ctime"),
    (CLOCK, "datetime", "now utcnow today"),
    (CLOCK, "posix", "times"),
    (ZONE, "time", "mktime"),
    (ZONE, "datetime", "astimezone timestamp"),
    (SLEEP, "time", "sleep"),
    (RANDOM, "posix", "urandom getrandom"),
    (MACHINE, "posix", "getpid getppid getuid geteuid getgid getlogin getcwd uname cpu_count getloadavg putenv"),
    (MACHINE, "_socket", "gethostname"),
    (FILE, "posix", "mkdir remove unlink rename replace rmdir statvfs"),
    (FILE, "_sqlite3", "connect execute executemany"),
    (OUTSIDE, "_socket", "getaddrinfo gethostbyname connect connect_ex bind send sendall sendto recv recv_into"),
    (OUTSIDE, "posix", "system fork posix_spawn"),
    (OUTSIDE, "builtins", "input"),
    (IDENTITY, "builtins", "hash id"),
    (IDENTITY, "_thread", "get_ident get_native_id"),
)
BUILT_IN_NAMES: Final = frozenset([name for _, name in _BUILT_IN])

#: By module and qualified name.  For `FILE`, the first argument is a path.
IN_PYTHON: Final = _table(
    (RANDOM, "uuid", "uuid1 uuid4 uuid6 uuid7"),
    (MACHINE, "uuid", "getnode"),
    (MACHINE, "os", "_Environ.__getitem__ _Environ.__iter__ _Environ.__len__"),
    (MACHINE, "platform", "uname platform python_version"),
    (FILE, "genericpath", "exists isfile isdir getsize getmtime"),
    (FILE, Path.stat.__module__, "Path.stat"),
    (OUTSIDE, "subprocess", "Popen.__init__"),
    (OUTSIDE, "http.client", "HTTPConnection.send"),
    (THREAD, "threading", "Thread.start"),
)


def input_of(function: BuiltinFunctionType, caller: FrameType) -> Input | None:
    """Return the hidden input of a built-in function that `caller` is about to call, if it has one."""
    name = function.__name__
    owner = function.__self__
    cls = owner if isinstance(owner, type) else type(owner)
    module = function.__module__ or "_" + cls.__module__.lstrip("_")  # a method of `socket` is defined in `_socket`
    if issubclass(cls, date):
        module = "datetime"
    kind = _BUILT_IN.get((module, name))
    if kind is ZONE and isinstance(owner, datetime) and owner.tzinfo is not None:
        return None
    if kind is IDENTITY and caller.f_code.co_name in ("__hash__", "__deepcopy__"):  # only Python sees these values
        return None
    return kind


def is_shipped(file: object, packages: Iterable[str]) -> bool:
    """Return whether a file is part of one of these packages or of a library, so that every replica has it."""
    if not isinstance(file, str | bytes | os.PathLike):
        return False
    path = Path(os.path.realpath(os.fsdecode(file)))
    folders = [Path(each).resolve() for name in packages for each in getattr(sys.modules.get(name), "__path__", ())]
    is_archive = any(path in folder.parents for folder in folders) and path.is_file()
    return is_archive or origin_of(str(path)) is Origin.LIBRARY or any(map(path.is_relative_to, folders))
