"""Follows a cluster's stable checkpoints, and commits their states to a database.

No single replica is trusted.  A quorum has signed each state's root, and every block is verified against that root.
The declarations and the cluster's latest batch come from linearizable queries, so a faulty replica can neither change
what the stored bytes mean nor pass an old state off as current.  It can only delay a fetch by its time slice.

The database is not trusted either.  Only a state in the cache is evidence against the cluster, and the database is
rebuilt unless its head is that state's.
"""

import asyncio
import socket
import time
from collections import deque
from collections.abc import Callable
from contextlib import AsyncExitStack, closing
from dataclasses import dataclass
from math import inf
from pathlib import Path
from typing import Final, NamedTuple

import msgspec.json

from bft.client import Client, connect
from bft.client.admin import Admin, NoRight, StateReader
from bft.client.identity import ClientIdentity, identity_directory, load_identity, watch_identity
from bft.client.lies import CLUSTER, LIES, LieKind
from bft.common.config import short_id
from bft.common.config.cluster import KEY_VALUE
from bft.common.quantities import size_text
from bft.errors import (
    ApplicationError,
    ConfigurationError,
    NoQuorum,
    Overloaded,
    SessionLost,
    StorageFailure,
    Timeout,
    VerificationFailed,
)
from bft.ops.copy.cache import StateCache, clear_cache, find_cache, lock_cache
from bft.ops.copy.scrub import Scrub
from bft.ops.copy.tables import Migrating, SourceTable, bytes_table, key_value_table, typed_tables
from bft.ops.copy.writer import CopyWriter, Head
from bft.ops.directory import local_epochs
from bft.ops.progress import Report
from bft.ops.sql.database import Database, DatabaseUnavailable, QueryInTheWay
from bft.protocol.contract.canonical import DECLARATIONS, DESCRIBE
from bft.state.blocks import StateDamage
from bft.state.snapshot import Snapshot
from bft.storage.backup import open_certificate
from bft_crypto.certificates import Role

_POLL_S: Final = 2.0
_TIME_SLICE_S: Final = 5.0
_OUTAGES: Final = (DatabaseUnavailable, NoQuorum, Overloaded, SessionLost, Timeout, ApplicationError)
_OBSERVATIONS_MAX: Final = 10_000
_REQUESTS_PER_WAIT: Final = 4  # a migration that is stuck must not fill the journal with no-op requests


class CopyStatus(NamedTuple):
    """The state of a copy."""

    database: str
    head: Head
    set_aside: int  # rows
    lag_s: float  # the copy contains every write that is older
    repaired: int = 0  # rows, since the start


@dataclass(frozen=True, kw_only=True)
class CopyOptions:
    """The settings of a `Copier`, and the functions through which it informs the user."""

    cluster: Path  # its directory, or its cluster.toml
    identity: str
    timeout_s: float
    open_database: Callable[[], Database]
    cache: Path | None  # by default a directory beside cluster.toml
    wait_s: float  # for a checkpoint, before one is requested
    verify_every_s: float  # between the starts of two comparisons of all rows
    once: bool  # stop as soon as the copy has all earlier writes
    rebuild: bool  # replace all rows, even those of another cluster
    on_status: Callable[[CopyStatus], None]  # called every few seconds, also during an outage
    progress: Report
    report: Report


class Lag:
    """Compares the cluster's progress with the copy's.  Times are seconds on the monotonic clock."""

    def __init__(self, wait_s: float) -> None:
        self._wait_s = wait_s
        self._observations: deque[tuple[float, int]] = deque(maxlen=_OBSERVATIONS_MAX)
        self._requested_at = -inf
        self.current_at = -inf  #: the copy contains every write that was acknowledged before this time

    def on_observed(self, seq: int, asked_at: float) -> None:
        """Note that the cluster had not passed batch `seq` at that time."""
        self._observations.append((asked_at, seq))

    def on_copied(self, seq: int) -> None:
        """Note that the copy contains the state after batch `seq`."""
        while self._observations and self._observations[0][1] <= seq:
            self.current_at, _ = self._observations.popleft()

    def needs_checkpoint(self, now: float) -> bool:
        """Return whether a batch has waited too long for the cluster to take a checkpoint by itself."""
        is_overdue = bool(self._observations) and now - self.current_at >= self._wait_s
        return is_overdue and now - self._requested_at >= self._wait_s / _REQUESTS_PER_WAIT

    def on_checkpoint_requested(self, now: float) -> None:
        self._requested_at = now


class _Session(NamedTuple):
    """The resources that are opened again after an outage."""

    client: Client
    identity: Callable[[], ClientIdentity]
    database: Database
    writer: CopyWriter
    cache: StateCache


class Copier:
    """Keeps one database current."""

    def __init__(self, options: CopyOptions) -> None:
        self._options = options
        self._poll_s = min(_POLL_S, options.wait_s)
        self._lag = Lag(options.wait_s)
        self._scrub = Scrub(options.verify_every_s, options.report, options.progress)
        self._writer: CopyWriter | None = None  # from the latest session
        self._certified: Head | None = None  # of the state in the cache
        self._name = ""  # identifies the database
        self._must_rebuild = options.rebuild
        self._must_clear_cache = options.rebuild
        self._fetched = 0  # the latest checkpoint that was fetched in this session
        self._reported = ""  # the latest report, until the copy makes progress

    async def run(self) -> None:
        """Copy until cancelled, or with `once` until the copy is current.  Raises BftError or OSError.

        Outages are waited out, except with `once`, or if the database cannot be opened at the start.
        """
        while True:
            try:
                async with AsyncExitStack() as resources:
                    await self._follow(await self._open(resources))
                    return
            except StateDamage as damage:
                self._options.report(f"the cache is damaged ({damage}); fetching the state again")
                self._must_clear_cache = True
            except StorageFailure as error:
                advice = "free disk space or check the disk, or specify another directory with --cache"
                raise StorageFailure(f"could not write to the cache; {advice}") from error
            except NoRight as error:
                advice = "a copy requires the right to read all keys: grant it with `bft policy grant NAME --read '*'`"
                raise NoRight(f"{error}; {advice}") from error
            except QueryInTheWay as error:
                self._report_once(f"{error}; waiting for it to end")
            except _OUTAGES as error:
                if self._options.once or self._writer is None:
                    raise
                self._report_once(f"{error}; trying again")
            self._tell_status()
            await asyncio.sleep(self._poll_s)

    async def _open(self, resources: AsyncExitStack) -> _Session:
        """Open everything.  The cluster's files are read again too, because a restore may have replaced them."""
        options = self._options
        config = local_epochs(options.cluster).current
        identity = administrator_for(options)
        database = resources.enter_context(closing(options.open_database()))
        directory = cache_of(options, database)
        resources.callback(lock_cache(directory).release)
        if not database.lock(f"{socket.gethostname()}:{directory.resolve()}"):
            raise DatabaseUnavailable(f"another copier is writing to {database.name}: only one can run at a time")
        writer = CopyWriter(database, options.progress, options.report)
        if self._must_clear_cache:
            clear_cache(directory)
            self._must_clear_cache = False
        claimed = None if self._must_rebuild else writer.head
        claimed_root = b"" if claimed is None else bytes.fromhex(claimed.root)
        cache = resources.enter_context(closing(StateCache(directory, config.cluster, claimed_root)))
        is_own_state = cache.copied is not None and cache.copied.root == claimed_root
        if claimed is not None and claimed.cluster != config.cluster and not is_own_state:
            raise ConfigurationError(
                f"{database.name} is a copy of the cluster {short_id(claimed.cluster)}, not of "
                f"{short_id(config.cluster)}; specify another database, or pass --rebuild to replace its content, for "
                "example after a restore"
            )
        self._certified = None
        if cache.copied is not None:
            self._certified = Head.of(cache.copied, cluster=config.cluster, service=config.service)
        self._writer = writer
        self._name = database.name
        self._fetched = 0
        client = connect(options.cluster, identity=options.identity, timeout=options.timeout_s, session=False)
        await resources.enter_async_context(client)
        return _Session(client, watch_identity(identity).latest, database, writer, cache)

    async def _follow(self, session: _Session) -> None:
        began = time.monotonic()
        if self._copied() is None:
            self._lag = Lag(self._options.wait_s)
        while True:
            current_at = self._lag.current_at
            await self._poll(session)
            self._scrub.run_if_due(session.writer)
            if self._lag.current_at > current_at:
                self._reported = ""
            self._tell_status()
            if self._options.once and self._lag.current_at >= began:
                return
            await asyncio.sleep(self._poll_s)

    def _copied(self) -> Head | None:
        """Return the database's head if the cache confirms it."""
        is_confirmed = self._writer is not None and self._writer.head == self._certified
        return self._certified if is_confirmed else None

    async def _poll(self, session: _Session) -> None:
        """Copy the latest checkpoint if it is new, after requesting one if that is due."""
        client = session.client
        session.writer.check()
        asked_at = time.monotonic()
        latest = (await client.query(DECLARATIONS)).seq
        if self._certified is not None and latest < self._certified.seq:
            raise _rolled_back(f"the cluster is at batch {latest}, but it had certified batch {self._certified.seq}")
        self._lag.on_observed(latest, asked_at)
        if copied := self._copied():
            self._lag.on_copied(copied.seq)
        checkpoint = latest - latest % client.cluster.parameters.checkpoint_interval
        is_at_checkpoint = 0 < checkpoint == latest
        if not is_at_checkpoint and self._lag.needs_checkpoint(time.monotonic()):
            checkpoint = await Admin(client).covering_checkpoint()
            self._lag.on_checkpoint_requested(time.monotonic())
        if checkpoint > self._fetched:
            await self._copy(session, at_least=checkpoint)

    async def _copy(self, session: _Session, *, at_least: int) -> None:
        config = session.client.cluster
        cache = session.cache
        reader = StateReader(
            config, session.identity(), open_certificate, self._on_fetched, cache.remnants, time_slice_s=_TIME_SLICE_S
        )
        _, state = await reader.read(at_least=at_least)
        cache.save()
        head = Head.of(state, cluster=config.cluster, service=config.service)
        self._fetched = head.seq
        if self._certified is not None and head.seq == self._certified.seq and head.root != self._certified.root:
            raise _rolled_back(f"the cluster has certified two different states after batch {head.seq}")
        try:
            tables = await tables_of(session.client, state, head, session.database)
        except Migrating as reason:
            self._report_once(f"the copy is waiting, because {reason}")
            return
        old = cache.copied if self._copied() else None
        if session.writer.head != self._certified and not self._must_rebuild:
            cause = "the database was changed or restored" if self._certified else "the cache does not have its state"
            self._report_once(f"rebuilding the copy, because {cause}")
        session.writer.write(head, tables, state, old)
        self._certified = head
        self._must_rebuild = False
        self._lag.on_copied(head.seq)
        cache.on_committed(state)

    # --- informing the user

    def _on_fetched(self, replica: int, _received: int, _missing: int, size: int) -> None:
        self._options.progress(f"fetching the state from replica {replica}: {size_text(size, rounded=True)}")

    def _report_once(self, text: str) -> None:
        if text != self._reported:
            self._reported = text
            self._options.report(text)

    def _tell_status(self) -> None:
        writer = self._writer
        head = self._copied()
        if writer is None or head is None:
            return
        lag_s = time.monotonic() - self._lag.current_at
        if lag_s == inf:  # this process has not seen the copy current yet
            lag_s = max(0.0, time.time() - head.time_ns / 1e9)
        self._options.on_status(CopyStatus(self._name, head, writer.set_aside, lag_s, self._scrub.repaired))


async def tables_of(client: Client, state: Snapshot, head: Head, database: Database) -> list[SourceTable]:
    """Return the tables of a state that has been fetched.  Raises Migrating.

    Versions only increase.  So if the state's version is still in force after the declarations were read, they belong
    to that version.
    """
    if head.service == KEY_VALUE:
        return [key_value_table(state)]
    declarations = await Admin(client).declarations()
    description = msgspec.json.decode((await client.query(DESCRIBE)).value)
    if description is None:
        return [bytes_table()]
    if description["version"] != head.version:
        raise Migrating(f"version {description['version']} of the service has no checkpoint yet")
    return typed_tables(state, declarations, has_scalar_types=database.has_scalar_types)


def _rolled_back(sign: str) -> VerificationFailed:
    """Report a rollback, and return the error that ends the copier."""
    LIES.report(LieKind.ROLLBACK, CLUSTER)
    advice = "the copy is unchanged: save what you need from it, then pass --rebuild"
    return VerificationFailed(f"{sign}, so the replicas were rolled back; {advice}")


def administrator_for(options: CopyOptions) -> ClientIdentity:
    """Load the copier's identity.  Raises BftError."""
    identity = load_identity(identity_directory(options.cluster, options.identity))
    if identity.subject.role is not Role.ADMIN:
        raise ConfigurationError(
            f"a copy requires an admin certificate, but {options.identity} is not an administrator; create one "
            "with `bft ca issue DIR NAME --admin`"
        )
    return identity


def cache_of(options: CopyOptions, database: Database) -> Path:
    """Return the directory of the cache for this database."""
    if options.cache is not None:
        return options.cache
    cluster = options.cluster
    directory = cluster if cluster.is_dir() else cluster.parent
    return find_cache(directory / "copies", database.locations)
