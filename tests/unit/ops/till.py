"""A small service with several releases, and a cluster without ordering in which a test decides which one runs."""

from decimal import localcontext
from pathlib import Path

from bft.governance.pending_commands import CommandKind, encode_decision
from bft.governance.releases import Override, ReleaseCommand, Runs
from bft.governance.versions import Versions
from bft.protocol.messages import Authenticated, Request, RequestKind
from bft.protocol.rules.versions import NEWEST
from bft.releases.importer import loaded
from bft.releases.kept import keep
from bft.releases.release import Release
from bft.service import StateMachine
from tests.helpers.execution.journaled import Journaled, of_service, typed
from tests.helpers.execution.statements import say

_SERVICE = "till:Till"
_SOURCE = """
from bft.service import *
from tests.helpers import library
{on_import}

class Note(Record):
    text: str
    def __post_init__(self):
        assert self.text != {unreadable!r}

class Till(Service):
    totals = Table[str, int]()
    by_total = totals.index(lambda total: {indexed})
    notes = Table[str, Note]()

    @operation
    def add(self, ctx: Context, key: str) -> int:
        total = self.totals.get(ctx, key, 0)
        self.totals.put(ctx, key, total + ({step}))
        return self.totals.require(ctx, key)

    @operation
    def note(self, ctx: Context) -> None:
        self.notes.put(ctx, "n", Note("row"))
        self.remind.schedule(ctx, ctx.time_ns + 10**15, Note("timer"))

    @operation
    def spoil(self, ctx: Context) -> None:
        ctx.store.put(b"notes/spoiled", b"no row")

    @timer
    def remind(self, ctx: Context, note: Note) -> None: ...
"""
LOWERS_PRECISION = "import decimal; DIGITS = decimal.getcontext().prec; decimal.getcontext().prec -= 1"
KEY_VALUE_TILL = Release.of_files("till", {b"": b"from bft.kv import KeyValue\nclass Till(KeyValue): ..."})


def till(step: str = "1", *, indexed: str = "total", unreadable: str = "", on_import: str = "") -> Release:
    source = _SOURCE.format(step=step, indexed=indexed, unreadable=unreadable, on_import=on_import)
    return Release.of_files("till", {b"": source.encode()})


def _instance(release: Release) -> StateMachine:
    with localcontext(), loaded(_SERVICE, release) as code:  # as if each release had its own process
        return code.create({})


class Till(Journaled):
    """Begins at checkpoint 8.  Its directory keeps every release that it has run or approved."""

    def __init__(self, directory: Path, first: Release, execution: int = NEWEST) -> None:
        config = of_service(_SERVICE, release=first.digest, versions=Versions(execution, 1))
        super().__init__(config, lambda: _instance(first))
        self.directory = directory
        directory.mkdir(exist_ok=True)
        (directory / "cluster.toml").write_text(config.dump())
        keep(directory, first)
        self.until_checkpoint()

    def add(self, key: str = "a", client: str = "north/ada") -> None:
        self.call(client, typed("add", key=key))

    def run(self, release: Release) -> None:
        keep(self.directory, release)
        self.state.use_service(_instance(release))

    def approve_release(self, release: Release, versions: Versions | None = None) -> None:
        keep(self.directory, release)
        self.call("north/admin", encode_decision("publish", release.encode()), kind=RequestKind.PROPOSAL)
        command = ReleaseCommand(versions or self.state.in_force.versions, release.digest, bytes(32), b"")
        self.agree(CommandKind.RELEASE, command.encode())

    def announce(self, release: Release) -> list[Authenticated[Request]]:
        successor = self.state.in_force.releases.successor(release.digest)
        assert successor is not None
        return self.say(successor.release, "r0", "r1", "r2")

    def say(self, subject: Runs | Override, *replicas: str) -> list[Authenticated[Request]]:
        return say(self, subject, *replicas)

    def backed_up(self, checkpoint: int) -> Path:
        (self.directory / "backup").unlink(missing_ok=True)
        return self.backup(self.directory / "backup", checkpoint, until=self.seq)
