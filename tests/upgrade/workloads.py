"""The two services of the upgrade test, and the refusals that their clients must see."""

from dataclasses import dataclass
from typing import Final, NamedTuple

from tests.helpers.processes.old_releases import OLD_EXECUTION


class ExpectedRefusal(NamedTuple):
    code: str
    text: str | None = None  # None if the wording is not promised


@dataclass(frozen=True)
class Workload:
    name: str  # for programs/clients.py
    implementation: str
    execution: int  # the version of execution with which `scenario` founds the cluster
    gateway: str  # the command
    events: tuple[str, ...]  # that each write causes
    write: tuple[str, ...]  # a command that sets the key `marker` to `kept`
    read: tuple[str, ...]  # a command that reads that key
    refusals: dict[str, ExpectedRefusal]  # by the cause that programs/clients.py records


STORE: Final = Workload(
    name="store",
    implementation="bft.kv:KeyValue",
    execution=OLD_EXECUTION - 1,  # so that there is a switch even if today's code adds no version
    gateway="etcd",
    events=("written",),
    write=("kv", "put", "marker", "kept"),
    read=("kv", "get", "marker"),
    refusals={
        "missing lease": ExpectedRefusal("no_lease"),
        "read that writes": ExpectedRefusal("bad_operation"),
        "etcd's missing lease": ExpectedRefusal("5", "etcdserver: requested lease not found"),
        "etcd's future revision": ExpectedRefusal("11", "etcdserver: mvcc: required revision is a future revision"),
    },
)

TYPED: Final = Workload(
    name="typed",
    implementation="depot:Depot",
    execution=OLD_EXECUTION,  # the old release would switch to it anyway before the migration
    gateway="http",
    events=("written", "reminded"),
    write=("call", "put", "key=marker", "value=kept"),
    read=("query", "get", "key=marker"),
    refusals={
        "missing role": ExpectedRefusal("permission_denied"),
        "the service's own": ExpectedRefusal("declined", "the service declines"),
        "long key": ExpectedRefusal("bad_argument", "put.key must have at most 16 characters"),
        "read without a key": ExpectedRefusal("bad_argument", "get needs key"),
    },
)
