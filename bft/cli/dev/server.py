"""Creates the directory of `bft dev`, and runs its replica and its gateway."""

import asyncio
import shutil
import socket
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from shlex import quote
from typing import Final

from bft.cli.dev.history import History
from bft.cli.dev.source import Source
from bft.cli.dev.state import DevState
from bft.cli.dev.terminal import silenced
from bft.client.identity import DEVELOPMENT_MARKER
from bft.common.config import load_replica
from bft.common.config.cluster import KEY_VALUE
from bft.common.config.replica import Durability
from bft.common.config.settings import Option
from bft.errors import ApplicationError, ConfigurationError, InvalidArgument
from bft.execution.governance.policy import Policy, Rule
from bft.execution.governance.versions import Versions
from bft.ops.directory import CLUSTER_FILE, replica_directory
from bft.ops.founding.new_cluster import Terms, create_cluster
from bft.ops.founding.provisioning import MemberPlan
from bft.ops.free_addresses import free_base_port
from bft.ops.progress import Report
from bft.protocol.contract.grants import ALL_TABLES, ROOT
from bft.protocol.contract.state_machine import StateMachine
from bft.protocol.rules.versions import NEWEST
from bft.replica.node import Node
from bft.replica.storage.directory import DirectoryLock
from bft.replica.storage.scratch import scratch_directory

_HISTORY: Final = "calls.jsonl"
_PAGE_PORT: Final = 8000
_READER: Final = "table-reader"


@dataclass(frozen=True, kw_only=True)
class Options:
    """The command line of `bft dev`."""

    service: str
    directory: Path
    service_options: Mapping[str, Option]
    grants: Sequence[tuple[str, str]]  #: names and their roles; if there are none, every client has every role
    identity: str  #: of the gateway
    port: int | None  #: of the gateway, or None for no gateway
    reset: bool


async def serve(options: Options, report: Report) -> None:
    """Serve until cancelled.  Raises BftError or OSError."""
    policy = _policy(options.grants)
    source = Source(options.service, options.service_options, report)
    directory = options.directory
    async with AsyncExitStack() as stack:
        stack.callback(_claim(directory).release)
        if options.reset:
            (directory / _HISTORY).unlink(missing_ok=True)
        history = History(directory / _HISTORY)
        report("for development only: this is a single replica, which tolerates no fault")
        versions = source.versions()
        service = _with_open_topics(await anext(versions))
        _found(options, policy, source.digest)
        state = DevState(service, history, report)
        node = _new_node(directory, state)
        stack.push_async_callback(node.close)
        state.rebuild(service)
        node.bind()
        tasks = await stack.enter_async_context(asyncio.TaskGroup())
        tasks.create_task(node.run())

        gateway = None
        if options.port is not None:
            from bft.cli.dev.page import serving_page

            address = f"127.0.0.1:{options.port}"
            gateway = await stack.enter_async_context(serving_page(directory, options.identity, address))
            report(f"try it in a browser: http://{address}/")
        report(f"ready; in another terminal, run: export BFT_CLUSTER={quote(str(directory))}")
        async for service in versions:
            try:
                state.rebuild(_with_open_topics(service))
            except ValueError as error:
                report(f"not loaded: {error}; start the command again")
            if gateway is not None:
                gateway.forget_interface()


def page_port() -> int:
    """Return the usual port for the page or, if another program has it, a free one."""
    try:
        socket.create_server(("127.0.0.1", _PAGE_PORT)).close()
    except OSError:
        return free_base_port(1, kinds=1)
    return _PAGE_PORT


def _claim(directory: Path) -> DirectoryLock:
    """Lock the directory, unless it has any other purpose."""
    if not (directory / DEVELOPMENT_MARKER).exists() and directory.exists() and any(directory.iterdir()):
        found = "belongs to a real cluster" if (directory / CLUSTER_FILE).exists() else "contains other files"
        raise ConfigurationError(f"nothing was changed: {directory} {found}; specify a new directory with --cluster")
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    (directory / DEVELOPMENT_MARKER).write_text("`bft dev` replaces the cluster in this directory at each start.\n")
    return DirectoryLock.acquire(directory, rule="stop that `bft dev`, or specify another directory with --cluster")


def _policy(grants: Sequence[tuple[str, str]]) -> Policy:
    rules: list[Rule] = [("access-control",), ("read-table", _READER, ALL_TABLES)]
    granted = grants or [("*", ROOT)]
    for name, role in (*granted, ("*", _READER)):
        rules.append(("grant", name, role))
        if role != ROOT:
            rules.append(("role", role))
    try:
        return Policy(rules)
    except ApplicationError as error:
        raise InvalidArgument(f"invalid --grant: {error.message}") from error


def _with_open_topics(service: StateMachine) -> StateMachine:
    """Let everybody subscribe unless the service decides that itself, as in a cluster without access control."""
    if type(service).may_subscribe is StateMachine.may_subscribe:
        service.may_subscribe = lambda *_: True  # type: ignore[method-assign]
    return service


def _found(options: Options, policy: Policy, digest: str) -> None:
    """Replace the directory's cluster with an empty one on free loopback ports.  The clients keep their keys."""
    directory = options.directory
    has_keys = (directory / CLUSTER_FILE).exists()
    plan = MemberPlan(replicas=1, base_port=free_base_port(1), keep=directory if has_keys else None)
    terms = Terms(
        name="dev",
        service=f"{options.service}@{digest}",
        service_options=options.service_options,
        policy=policy,
        versions=Versions(NEWEST, 1),
    )
    with scratch_directory(directory) as scratch:
        with silenced():  # it imports the service once more
            create_cluster(scratch / "new", plan, terms)
        (directory / CLUSTER_FILE).unlink(missing_ok=True)  # it returns last, when the other files are complete
        for made in sorted((scratch / "new").iterdir(), key=lambda each: each.name == CLUSTER_FILE):
            shutil.rmtree(directory / made.name, ignore_errors=True)
            made.replace(directory / made.name)


def _new_node(directory: Path, state: DevState) -> Node:
    """Create the replica as one of the built-in service, so that it leaves the choice of the code to `state`."""
    config = load_replica(replica_directory(directory, 0), {})  # the environment could make it listen elsewhere
    cluster = replace(config.cluster, service=KEY_VALUE, release="", service_options={})
    return Node(replace(config, cluster=cluster, durability=Durability.OS), make_state=lambda _: state)
