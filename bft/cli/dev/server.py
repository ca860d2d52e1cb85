"""Creates the directory of `bft dev`, and runs each version of the source in a process of its own."""

import shutil
import socket
from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager, ExitStack, nullcontext
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from shlex import quote
from typing import Final

from bft.cli.dev.history import HISTORY_FILE
from bft.cli.dev.policy import OPEN, PolicyFile
from bft.cli.dev.replica import CHECKPOINT_INTERVAL, run_version
from bft.cli.dev.skipped_time import SKIPPED_FILE
from bft.cli.dev.source import NotLoaded, Source
from bft.cli.dev.terminal import end_children, silenced
from bft.client.identity import DEVELOPMENT_MARKER
from bft.common.config import load_cluster
from bft.common.config.settings import Option
from bft.errors import ConfigurationError, EnvironmentFailure
from bft.governance.policy import Policy
from bft.governance.versions import Versions
from bft.ops.directory import CLUSTER_FILE
from bft.ops.founding.new_cluster import Terms, create_cluster
from bft.ops.founding.provisioning import MemberPlan
from bft.ops.free_addresses import free_base_port
from bft.ops.progress import Report
from bft.protocol.rules.versions import NEWEST
from bft.releases.child import Child, ChildFailed
from bft.storage.directory import DirectoryLock
from bft.storage.scratch import contents_of, scratch_directory
from bft_crypto import files

_PAGE_PORT: Final = 8000
_PAGE_PORT_FILE: Final = "page-port"


@dataclass(frozen=True, kw_only=True)
class Options:
    """The command line of `bft dev`."""

    service: str
    directory: Path
    service_options: Mapping[str, Option]
    policy: Path | None  #: if the author has chosen a file
    identity: str  #: of the gateway
    has_page: bool  #: whether to run the gateway
    port: int | None  #: of the gateway, if the author has chosen one
    reset: bool


def serve(options: Options, report: Report) -> None:
    """Serve until a signal ends the process.  Raises BftError or OSError."""
    policy_file = PolicyFile(options.policy)
    source = Source(options.service, options.service_options)
    directory = options.directory
    with ExitStack() as stack:
        stack.callback(_claim(directory).release)
        port = (options.port or _page_port(directory)) if options.has_page else None
        if port is not None and not _is_free(port):
            raise EnvironmentFailure(f"cannot listen on port {port}: stop the program that has it, or change --port")
        stack.callback(end_children)
        if options.reset:
            (directory / HISTORY_FILE).unlink(missing_ok=True)
            (directory / SKIPPED_FILE).unlink(missing_ok=True)
        report("for development only: this is a single replica, which tolerates no fault")
        report(policy_file.summary)
        running: Child | None = None
        for has_changed in source.watch():
            if running is not None and running.has_answered:
                running.receive()  # raises the error that has ended it
            if policy_file.reload(report):
                report(policy_file.summary)
            elif not has_changed:
                continue
            policy = policy_file.policy
            new = Child(partial(run_version, source, directory, policy, _page(options, port, policy), report))
            if not _has_loaded(new, report):
                new.close()
                report("not loaded: correct the file and save it; no data is lost")
                continue
            if running is None:
                if not _can_continue(options, report):
                    _found(options, source.digest)
                _order(new, "start")
                _report_ready(directory, port, report)
            else:
                _order(running, "stop")
                running.close()
                _order(new, "start")
            running = new


def _has_loaded(version: Child, report: Report) -> bool:
    try:
        version.receive()
    except (NotLoaded, ChildFailed) as error:
        report(str(error))
        return False
    return True


def _order(version: Child, step: str) -> None:
    version.send(step)
    version.receive()


def _page(options: Options, port: int | None, policy: Policy) -> Callable[[], AbstractAsyncContextManager[None]]:
    if port is None:
        return nullcontext
    from bft.cli.dev.page import serving_page

    return partial(serving_page, options.directory, options.identity, f"127.0.0.1:{port}", policy)


def _report_ready(directory: Path, port: int | None, report: Report) -> None:
    if port is not None:
        report(f"try it in a browser: http://127.0.0.1:{port}/")
    report(f"ready; in another terminal, run: export BFT_CLUSTER={quote(str(directory))}")


def _page_port(directory: Path) -> int:
    """Return the page's earlier or usual port or, if another program has that, a free one."""
    path = directory / _PAGE_PORT_FILE
    port = int(path.read_text()) if path.exists() else _PAGE_PORT
    if not _is_free(port):
        port = free_base_port(1, kinds=1)
        files.replace(path, b"%d" % port, mode=0o644)
    return port


def _is_free(port: int) -> bool:
    try:
        socket.create_server(("127.0.0.1", port)).close()
    except OSError:
        return False
    return True


def _can_continue(options: Options, report: Report) -> bool:
    """Return whether the directory has a cluster that this run can keep, so that running programs find it again."""
    if not (options.directory / CLUSTER_FILE).exists():
        return False
    config = load_cluster(options.directory)
    (entry,) = config.replicas
    is_free = all(_is_free(address.port) for address in (entry.peer, entry.client, entry.admin))
    if is_free and config.service == options.service and config.versions.bft == NEWEST:
        return True
    cause = "the service's name or bft has changed" if is_free else "another program has its ports"
    report(f"note: this is a new cluster with the same data, because {cause}; restart the programs that use it")
    return False


def _claim(directory: Path) -> DirectoryLock:
    """Lock the directory, unless it has any other purpose."""
    if not (directory / DEVELOPMENT_MARKER).exists() and contents_of(directory):
        found = "belongs to a real cluster" if (directory / CLUSTER_FILE).exists() else "contains other files"
        raise ConfigurationError(f"nothing was changed: {directory} {found}; specify a new directory with --cluster")
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    (directory / DEVELOPMENT_MARKER).write_text("`bft dev` may replace the cluster in this directory.\n")
    return DirectoryLock.acquire(directory, rule="stop that `bft dev`, or specify another directory with --cluster")


def _found(options: Options, digest: str) -> None:
    """Replace the directory's cluster with an empty one on free loopback ports.  The clients keep their keys."""
    directory = options.directory
    has_keys = (directory / CLUSTER_FILE).exists()
    plan = MemberPlan(replicas=1, base_port=free_base_port(1), keep=directory if has_keys else None)
    terms = Terms(
        name="dev",
        service=f"{options.service}@{digest}",
        service_options=options.service_options,
        policy=OPEN,  # until the replica starts: the author's policy names members that are not among the founders
        protocol={"checkpoint_interval": CHECKPOINT_INTERVAL},
        versions=Versions(NEWEST, 1),
    )
    with scratch_directory(directory) as scratch:
        with silenced():  # it imports the service once more
            create_cluster(scratch / "new", plan, terms)
        (directory / CLUSTER_FILE).unlink(missing_ok=True)  # it returns last, when the other files are complete
        for made in sorted((scratch / "new").iterdir(), key=lambda each: each.name == CLUSTER_FILE):
            shutil.rmtree(directory / made.name, ignore_errors=True)
            made.replace(directory / made.name)
