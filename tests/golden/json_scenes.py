"""Scenes in which every command prints its `--json`.  Each gets an empty directory.

To promise the fields of a new command, or of a new form of output, run it in one of these scenes.
"""

import os
import re
import sys
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final
from unittest.mock import patch

import msgspec

from bft.common.config.cluster import KEY_VALUE
from bft.common.config.status import Counters, CountersByName, Refusals, ReportedStatus
from bft.errors import ExitCode
from bft.ops.free_addresses import free_base_port
from tests.golden.clusters import LEASE, finding_service_in, unpack
from tests.golden.files import GOLDEN
from tests.golden.json_fields import Fields
from tests.golden.promises import Promises
from tests.helpers.processes.cluster import ProcessCluster, make, make_patient, stop, wait_until

# The scenes start from the files of the first release, which never change.
_KEY_VALUE: Final = GOLDEN / "0.3" / "key-value.tar.xz"
_FORMATS: Final = GOLDEN / "0.1" / "formats"
_WAIT_S: Final = "100"
_NOT_UTF8: Final = os.fsdecode(b"order/\xff")
# A table of counters has a key only for what has happened, such as a cause of a view change.
_STATUS_COUNTERS: Final = {
    field.name
    for struct in (ReportedStatus, Refusals)
    for field in msgspec.structs.fields(struct)
    if field.type in (Counters, Counters | None, CountersByName)
} - {"closed_connections"}  # it always has the same keys, and they are promised
VARYING_STATUS: Final = (*_STATUS_COUNTERS, "overdue")
_MACHINE: Final = ("commit", "cpu", "python_has_pgo")  # unknown on some machines
_POLICY: Final = """revision = 1
access_control = true
store_limit = "1 GiB"
read_journal = ["admin"]

[roles.orders]
read = ["price"]
write = [{ from = "x", to = "z" }]
readwrite = ["order/*"]

[grants]
default = ["orders"]
admin = ["root"]

[quotas."order/"]
size = "1 MiB"
keys = 500
"""
_READER: Final = """access_control = true
roles.reader.read_tables = ["*"]
grants.default = ["reader"]
"""
_BELL: Final = """\
from bft.service import ApplicationError, Context, ReadContext, Service, Table, Topic, operation, query, timer


class Bell(Service):
    rings = Topic[int]()
    presses = Table[str, int]()
    by_times = presses.index(lambda times: times)

    @operation
    def press(self, ctx: Context, times: int) -> int:
        if times < 1:
            raise ApplicationError("too_few", "press at least once")
        self.rings.emit(ctx, "door", times)
        self.presses.put(ctx, "door", times)
        self.echo.schedule(ctx, ctx.time_ns)
        return times

    @timer
    def echo(self, ctx: Context) -> None:
        self.rings.emit(ctx, "echo", 1)

    @query
    def volume(self, ctx: ReadContext) -> int:
        return 11
"""


def fields_of(scene: Callable[[Fields, Path], None]) -> Promises:
    """Play the scene in a temporary directory, and stop the clusters that it has started."""
    fields = Fields()
    with TemporaryDirectory() as temporary:
        try:
            scene(fields, Path(temporary))
        finally:
            for directory in Path(temporary).iterdir():
                stop(ProcessCluster(directory))
    return fields.promises()


def commands_with_a_scene() -> set[str]:
    """The commands that the scenes run.  They are read from this file, because playing all scenes takes minutes."""
    return {f"bft {command}" for command in re.findall(r'fields\.run\(\s*"([a-z -]+)"', Path(__file__).read_text())}


# --- without processes


def offline(fields: Fields, directory: Path) -> None:
    cluster = unpack(_KEY_VALUE, directory / "cluster")
    at = "--cluster", cluster.directory
    fields.run("member list", *at)
    fields.run("ca show", *at)
    fields.run("backup take", cluster.replica(0), "--no-fresh", "--out", directory / "replica.backup")
    fields.run("backup verify", cluster.directory / "state.backup", *at)
    fields.run("journal verify", cluster.directory / "archive", *at)
    fields.run("journal replay", cluster.directory / "archive", *at)
    fields.run("journal show", cluster.directory / "archive", "--all", *at, varying=("arguments", "result"))
    fields.run("replica repair", cluster.replica(1), "--force")
    fields.run("cluster status", *at, case="stopped", code=ExitCode.UNAVAILABLE)

    keys = "--cluster", _FORMATS / "config" / "cluster.toml"
    proofs = _FORMATS / "proofs"
    fields.run("evidence verify", proofs / "evidence", *keys)
    fields.run("receipt verify", proofs / "receipt", *keys, case="call")
    fields.run("receipt verify", proofs / "event-receipt", *keys, case="event")
    fields.run("receipt verify", proofs / "state-proof-greeting", *keys, case="state")

    fields.run("sim", "--seeds", 1, "-n", 1, "--family", "duplicate", "--jobs", 1, varying=("counts",))
    fields.run("sim", "--list-behaviours", case="behaviours", varying=("settings",))


# --- with a running key-value store


def key_value(fields: Fields, directory: Path) -> None:
    cluster = unpack(_KEY_VALUE, directory / "cluster")
    cluster.up("--timeout", _WAIT_S)
    at = "--cluster", cluster.directory, "--timeout", _WAIT_S
    _keys(fields, at)
    _leases(fields, at)
    _administration(fields, cluster, at)


def _keys(fields: Fields, at: tuple[str | Path, ...]) -> None:
    put = fields.run("kv put", "order/3", "new", "--ttl", 3600, *at)
    fields.run("kv put", _NOT_UTF8, _NOT_UTF8, *at)
    for key in ("order/3", "order/leased", _NOT_UTF8):
        fields.run("kv get", key, *at)
    fields.run("kv range", "--prefix", "order/", *at)
    fields.run("kv range", "--prefix", "order/", "--limit", 1, *at)
    fields.run("kv range", "--prefix", "order/", "--count", *at, case="count")
    fields.run("kv cas", "order/3", "--expect", "new", "--new", "newer", *at)
    for case, operation in {
        "put": "put order/4 new",
        "get": "get order/4",
        "range": "range order/ order0",
        "txn": "txn --then 'get order/4'",
        "del": "del order/4",
    }.items():
        fields.run("kv txn", "--then", operation, *at, case=case)
    fields.run("kv del", "order/3", *at)
    fields.run("kv del", "order/2", "--prefix", *at, case="prefix")
    fields.run("kv watch", "order/", "--since", put["revision"], "--count", 5, *at)
    fields.run("kv status", *at, "--as", "admin")
    fields.run("kv compact", put["revision"], *at, "--as", "admin")


def _leases(fields: Fields, at: tuple[str | Path, ...]) -> None:
    fields.run("kv lease grant", 3600, *at)
    fields.run("kv lease list", *at, "--as", "admin")
    fields.run("kv lease status", LEASE, *at)
    fields.run("kv lease renew", LEASE, *at)
    fields.run("kv lease revoke", LEASE, *at)


def _administration(fields: Fields, cluster: ProcessCluster, at: tuple[str | Path, ...]) -> None:
    policy = cluster.directory / "policy.toml"
    policy.write_text(_POLICY)
    cluster.bft("policy", "apply", policy, *at)
    fields.run("policy show", *at)
    fields.run("settings show", *at)
    fields.run("audit", *at)
    fields.run("proposals", "--all", *at)
    fields.run("cluster status", cluster.directory, varying=VARYING_STATUS)
    fields.run("doctor", cluster.directory, code=None, varying=("overdue",))  # the machine may give it findings
    fields.run("ca revoke", "default", *at)

    # Only the fields that every line has are promised: the rest of a log is text for people.
    fields.run("cluster logs", cluster.directory, only=("event", "level", "timestamp", "replica"))


# --- with a typed service


def own_service(fields: Fields, directory: Path) -> None:
    (directory / "bell.py").write_text(_BELL)
    cluster = ProcessCluster(directory / "cluster")
    with patch.dict(os.environ, finding_service_in(directory)), patch("sys.path", [str(directory), *sys.path]):
        cluster.bft("cluster", "init", cluster.directory, "--service", "bell:Bell", "-p", str(free_base_port(4)))
        make_patient(cluster)
        cluster.up("--timeout", _WAIT_S)
        fields.run("release", "bell:Bell")
    keys = "--cluster", cluster.directory
    at = *keys, "--timeout", _WAIT_S
    pressed = fields.run("call", "press", "times=2", *at)
    fields.run("query", "volume", *at)
    fields.run("subscribe", "--offset", 1, "--count", 2, *at)
    fields.run("cluster status", cluster.directory, varying=VARYING_STATUS)

    receipt = directory / "receipt"
    cluster.bft("call", "press", "times=0", "--receipt", receipt, *at, code=ExitCode.FAILED)
    fields.run("receipt verify", receipt, *keys, case="refusal")
    fields.run("receipt get", "--seq", pressed["seq"], "--fresh", "--out", receipt, "--overwrite", *at, case="call")
    fields.run("receipt get", "--offset", 1, "--fresh", "--out", receipt, "--overwrite", *at, case="event")

    archive = directory / "archive"
    wait_until(lambda: cluster.status()["replicas"][0]["journal"]["signed"] > 0)
    cluster.bft("journal", "sync", archive, "--from", cluster.replica(0))
    fields.run("journal show", archive, *keys, varying=("arguments", "result"))
    fields.run("receipt make", archive, "--seq", pressed["seq"], "--out", receipt, "--overwrite", *keys, case="call")
    fields.run("receipt make", archive, "--offset", 1, "--out", receipt, "--overwrite", *keys, case="event")
    fields.run("journal releases", archive, *keys, "--out", directory / "releases")
    fields.run("journal replay", archive, "--service", KEY_VALUE, *keys, case="differs", code=ExitCode.DIVERGED)

    (directory / "presses.csv").write_text("times\n1\n")
    with patch.dict(os.environ, XDG_STATE_HOME=str(directory)):
        fields.run("load", "press", directory / "presses.csv", *at)
        fields.run("load", "press", directory / "presses.csv", "--forget", "all", *at, case="settled")

    (directory / "policy.toml").write_text(_READER)
    cluster.bft("policy", "apply", directory / "policy.toml", *at)
    fields.run("table", *at, varying=("row_schema",))
    fields.run("table", "presses", *at, case="rows")


# --- with a primary that equivocates


def equivocation(fields: Fields, directory: Path) -> None:
    cluster = make(directory / "cluster")
    make_patient(cluster)
    cluster.up("--timeout", _WAIT_S, "--behaviour", "0=equivocate_split")
    cluster.bft("kv", "put", "key", "value", "--cluster", cluster.directory, "--timeout", _WAIT_S)
    save = "--save", directory / "proofs"
    wait_until(lambda: fields.run("evidence list", cluster.directory, *save, varying=("recorded_at",)) != [])
    fields.run("evidence audit", *map(cluster.replica, range(cluster.n)), *save)


# --- benchmarks, which take minutes and need etcd


def benchmarks(fields: Fields, directory: Path) -> None:
    light = "--warmup", 0, "--duration", 1, "--clients", 1, "--concurrency", 4, "--keys", 50
    fields.run("bench run", *light, "--reads", "0.5", "--out", directory / "run", varying=_MACHINE)
    fields.run("bench report", directory / "run", varying=_MACHINE)
    fields.run("bench scale", "--keys", 1000, "--duration", 1, "--out", directory / "scale", varying=_MACHINE)
    few = "--items", 2, "--feature", "scan", "--out", directory / "interfaces"
    fields.run("bench interfaces", *few, varying=(*_MACHINE, "to_best", "growth"))
