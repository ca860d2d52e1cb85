"""The names that a confined release may not use, with what to write instead, and those that change an object."""

import ast
from typing import Final

CLOCK: Final = "reads the machine's clock; use `ctx.now`"
RANDOM: Final = (
    "is random; use `ctx.offset` as an id, `random.Random(ctx.offset)` if clients may predict the value, or an argument"
)
FILES: Final = "accesses the machine's files; keep data in a Table, and constant files in the service's package"
OTHER_FILE: Final = f"a path outside the release {FILES}"
ZONES: Final = (
    "reads time zone rules from the machine; copy them into the release with `bft release --time-zone`, and use "
    "`bft.service.TimeZones`"
)
_WAITS: Final = "waits, or runs beside the call; do the work in the call itself, or schedule a `@timer`"
_MACHINE: Final = "depends on the machine or the process; pass the value in `[service_options]` or as an argument"
_OUTSIDE: Final = "reaches outside the replica; emit an event, and let a subscriber do the work"
_IDENTITY: Final = "differs between processes; use `hashlib` for a digest, or `ctx.offset` as an id"
_UNSEEN: Final = "runs code that the rules cannot see; write a function, and import it at the top of the file"
_PATHS: Final = "contains paths of the machine; use `logging.exception`, or the text of the error"
_STATE: Final = "keeps state outside the tables; pass the value as an argument, or keep it in a Table"
FIXED_ZONES: Final = ("UTC", "Etc/UTC")
_ALLOWED: Final = ""

# The longest prefix of a name decides.  All other names are allowed.
_VERDICTS: Final = {
    name: verdict
    for verdict, listed in (
        (CLOCK, "time timeit datetime.date.today datetime.datetime.now datetime.datetime.today"),
        (CLOCK, "datetime.datetime.utcnow email.utils.formatdate email.utils.localtime gzip.compress gzip.GzipFile"),
        (CLOCK, "arrow.now arrow.utcnow pendulum.now pendulum.today"),
        (RANDOM, "random secrets os.urandom os.getrandom email.utils.make_msgid"),
        (RANDOM, "uuid.uuid1 uuid.uuid4 uuid.uuid6 uuid.uuid7 uuid.uuid8"),
        (ZONES, "zoneinfo pytz.timezone dateutil.tz.gettz dateutil.tz.tzlocal pendulum.timezone tzlocal"),
        (_WAITS, "time.sleep asyncio concurrent multiprocessing sched signal threading _thread"),
        (_MACHINE, "os sys getpass gettext grp locale mimetypes platform pwd resource site sysconfig uuid.getnode"),
        (_MACHINE, "socket.gethostname socket.getfqdn importlib.metadata dotenv"),
        (FILES, "os.path os.listdir os.scandir os.walk bz2.open codecs.open gzip.open io.FileIO lzma.open"),
        (FILES, "compression.zstd.open"),
        (FILES, "dbm fcntl fileinput glob linecache mmap shelve shutil sqlite3 tarfile tempfile zipfile"),
        (_OUTSIDE, "builtins.input os.system os.popen ctypes ftplib http.client imaplib smtplib socket ssl subprocess"),
        (_OUTSIDE, "urllib.request xmlrpc.client aiohttp httpx requests urllib3 bft.connect bft.sync"),
        (_IDENTITY, "builtins.hash builtins.id gc marshal weakref"),
        (_UNSEEN, "builtins.eval builtins.exec builtins.__import__ importlib.import_module importlib.reload runpy"),
        (_STATE, "contextvars"),
        (_PATHS, "traceback.format_exc traceback.format_exception traceback.format_stack traceback.format_tb"),
        (_ALLOWED, "time.strptime time.struct_time time.mktime secrets.compare_digest zoneinfo.ZoneInfo.from_file"),
        (_ALLOWED, "os.PathLike os.fspath os.linesep os.sep os.path.sep os.path.abspath os.path.basename"),
        (_ALLOWED, "os.path.dirname os.path.join os.path.normpath os.path.realpath os.path.split os.path.splitext"),
        (_ALLOWED, "sys.exc_info sys.exception sys.exit sys.float_info sys.intern sys.maxsize sys.stderr sys.stdout"),
        (_ALLOWED, "sys.version_info random.Random"),
    )
    for name in listed.split()
}
# Without this many arguments, these functions read the clock or a random seed.
_ARGUMENTS_MIN: Final = {"time.gmtime": 1, "time.localtime": 1, "time.ctime": 1, "time.asctime": 1, "time.strftime": 2}

CLOCK_METHODS: Final = frozenset(["now", "today", "utcnow"])
LISTING_METHODS: Final = frozenset(["glob", "iterdir", "rglob"])
READING_METHODS: Final = LISTING_METHODS | {"exists", "is_dir", "is_file", "open", "read_bytes", "read_text"}
DISK_METHODS: Final = READING_METHODS.union(
    ["cwd", "expanduser", "home", "lstat", "mkdir", "rmdir", "stat", "touch", "unlink", "write_bytes", "write_text"],
    ["copy_into", "move_into", "walk"],
)
_RANDOM_METHODS: Final = frozenset(
    ["choice", "choices", "gauss", "getrandbits", "randbytes", "randint", "random", "randrange", "sample", "uniform"]
)
#: The attributes that break a rule only if they belong to a date, a path, a `Random` or a logger.
AMBIGUOUS_METHODS: Final = CLOCK_METHODS | DISK_METHODS | _RANDOM_METHODS | {"isEnabledFor", "seed", "shuffle"}
#: These expose the order of a set that a library has made.
ITERATING_METHODS: Final = frozenset(["extend", "fromkeys", "join"])
ITERATING_FUNCTIONS: Final = frozenset(
    ["enumerate", "filter", "iter", "list", "map", "max", "min", "sorted", "sum", "tuple", "zip"]
)
#: The methods by which a container of the standard library changes itself.
CHANGING_METHODS: Final = frozenset(
    [
        "add",
        "append",
        "appendleft",
        "clear",
        "difference_update",
        "discard",
        "extend",
        "extendleft",
        "insert",
        "intersection_update",
        "move_to_end",
        "pop",
        "popitem",
        "popleft",
        "remove",
        "resize",
        "reverse",
        "rotate",
        "setdefault",
        "sort",
        "subtract",
        "symmetric_difference_update",
        "take_bytes",
        "update",
        "__delitem__",
        "__iadd__",
        "__ior__",
        "__setitem__",
    ]
)
#: The functions that change their first argument.
CHANGING_FUNCTIONS: Final = frozenset(
    [
        "builtins.delattr",
        "builtins.next",
        "builtins.setattr",
        "builtins.object.__delattr__",
        "builtins.object.__setattr__",
        "bisect.insort",
        "bisect.insort_left",
        "bisect.insort_right",
        "heapq.heapify",
        "heapq.heapify_max",
        "heapq.heappop",
        "heapq.heappop_max",
        "heapq.heappush",
        "heapq.heappush_max",
        "heapq.heappushpop",
        "heapq.heappushpop_max",
        "heapq.heapreplace",
        "heapq.heapreplace_max",
        "msgspec.structs.force_setattr",
        "operator.delitem",
        "operator.iadd",
        "operator.iand",
        "operator.iconcat",
        "operator.ior",
        "operator.isub",
        "operator.setitem",
    ]
).union([f"builtins.{kind}.{method}" for kind in ("dict", "list", "set") for method in CHANGING_METHODS])


def read_only(name: str) -> str:
    """Return why a call may not change a variable."""
    return f"`{name}` outlives the call, so it is read-only; keep state in a Table, or change a copy"


def objection_to(name: str, call: ast.Call | None, function: str) -> str:
    """Return why `function` may not use a dotted name, or "".  `call` is the call of that name, if there is one."""
    arguments = [] if call is None else [*call.args, *[each.value for each in call.keywords]]
    first = arguments[0].value if arguments and isinstance(arguments[0], ast.Constant) else None
    if name == "random.Random" and call is not None and not arguments:
        return f"a `Random` without a seed {RANDOM}"
    if name == "builtins.open" and isinstance(first, str):
        return OTHER_FILE
    prefix = name if name in _VERDICTS else name.removeprefix("compression.")  # `compression.gzip` is `gzip`
    while prefix and prefix not in _VERDICTS:
        prefix = prefix.rpartition(".")[0]
    verdict = _VERDICTS.get(prefix, _ALLOWED)
    is_harmless = (
        len(arguments) >= _ARGUMENTS_MIN.get(name, len(arguments) + 1)
        or (verdict is ZONES and first in FIXED_ZONES)
        or (verdict is _IDENTITY and function in ("__hash__", "__deepcopy__"))  # only Python sees these values
    )
    return "" if is_harmless or not verdict else f"`{name.removeprefix('builtins.')}` {verdict}"
