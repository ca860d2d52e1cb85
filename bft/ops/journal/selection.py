"""Searches an archive by time, client, key or topic, streaming the results in bounded memory.

The times come from the primaries' wall clocks, which may step back a little when the primary changes.  A search
therefore cannot bisect.  It reads all entries, which are small, and then only the journal records that it needs.
"""

from collections.abc import Iterator
from datetime import datetime
from itertools import groupby
from typing import NamedTuple

from bft.common.config import ClusterConfig
from bft.common.config.cluster import KEY_VALUE
from bft.common.proofs.journal import JournalBatch
from bft.common.proofs.journal_operations import JournalOperation, operations_of, timer_events_of
from bft.common.quantities import time_text
from bft.errors import InvalidArgument
from bft.journal.entries import JournalEntry
from bft.journal.records import JournalEvent
from bft.kv.summaries import Keys
from bft.ops.descriptions.commands import describe_release_in_force
from bft.ops.journal.archive.reader import Archive
from bft.ops.journal.descriptions import Described, describe
from bft.ops.journal.releases import overrides_in, release_put_in_force
from bft.protocol.contract.stores import prefix_end
from bft.protocol.messages import Seq
from bft.protocol.values.scalars import nanoseconds_of

type Moment = Seq | datetime  # as an upper bound, a batch is inclusive and a time is exclusive


class Selection(NamedTuple):
    """The criteria of a search.  An item must match every field that is set."""

    since: Moment | None = None
    until: Moment | None = None
    client: bytes | None = None  #: a client's name, or a prefix followed by `*`
    key: bytes | None = None  #: a key, or a prefix followed by `*`
    topic: bytes | None = None  #: a prefix of the topic
    everything: bool = False  #: also select operations that cannot change anything


class SelectedOperation(NamedTuple):
    """An executed operation."""

    done: JournalOperation
    described: Described


class TimerEvent(NamedTuple):
    """An event that was emitted by a timer rather than by an operation."""

    entry: JournalEntry
    event: JournalEvent


class Note(NamedTuple):
    """Something that happened to the cluster itself."""

    entry: JournalEntry
    kind: str  #: restore, epoch, override, release or evidence
    text: str


type Item = SelectedOperation | TimerEvent | Note | range  # a range stands for batches missing from the archive


def select(archive: Archive, wanted: Selection) -> Iterator[Item]:
    """Yield the matching items in execution order, along with every gap that could hide more.

    Damaged batches are treated as a gap, and are listed in `archive.damage` afterwards.  Raises BftError.
    """
    if wanted.key is not None and archive.epochs.current.service != KEY_VALUE:
        raise InvalidArgument(
            "selecting by key is only supported for the key-value service; select by --topic or --client instead"
        )
    require_within(archive, wanted.since, wanted.until)
    first = max(1, wanted.since) if isinstance(wanted.since, int) else 1
    last = wanted.until if isinstance(wanted.until, int) else archive.size
    for kept in archive.ranges:
        if run := range(max(first, kept.start), min(last + 1, kept.stop)):
            if first < run.start:
                yield range(first, run.start)
            for part in _in_time(archive, run, wanted):
                yield from _selected(archive, part, wanted)
            first = run.stop
    if first <= last:
        yield range(first, last + 1)


def require_within(archive: Archive, since: Moment | None, until: Moment | None) -> None:
    """Raise InvalidArgument if the bounds lie outside the archive, where finding nothing would prove nothing.

    `until` may be a time after the last batch, because an idle cluster produces no batches.
    """
    for option, bound in (("--since", since), ("--until", until)):
        if isinstance(bound, int) and bound > archive.size:
            raise InvalidArgument(
                f"{option} {bound} is beyond the archive, which ends with batch {archive.size}; sync the archive or, "
                "if you meant a date, write it as in 2026-03-01"
            )
    if isinstance(since, datetime) and (end_ns := archive.time_of(archive.size)) and nanoseconds_of(since) > end_ns:
        raise InvalidArgument(f"--since is beyond the archive, which ends at {time_text(end_ns)}; sync the archive")
    if isinstance(until, datetime) and (start_ns := archive.time_of(1)) and nanoseconds_of(until) <= start_ns:
        raise InvalidArgument(f"--until is before the first batch, of {time_text(start_ns)}; specify a later time")
    if since and until and type(since) is type(until) and since > until:  # type: ignore[operator]
        raise InvalidArgument("--since is later than --until; swap them")


def _selected(archive: Archive, part: range, wanted: Selection) -> Iterator[Item]:
    for batch in archive.read(part.start, part.stop - 1):
        if isinstance(batch, range):
            yield batch
        else:
            items = items_of(batch, archive.epochs.config_at(batch.entry.seq))
            yield from [item for item in items if _fits(item, wanted)]


def items_of(batch: JournalBatch, config: ClusterConfig) -> Iterator[SelectedOperation | TimerEvent | Note]:
    """Yield everything that happened in a batch.  `config` is the configuration of the batch's epoch."""
    entry = batch.entry
    old = entry.follows
    if old is not None:
        text = f"restored from another cluster, after batch {old.size} of its journal, with the root {old.root.hex()}"
        yield Note(entry, "restore", text)
    if config.epoch and entry.seq == config.parameters.begins.seq + 1:
        members = ", ".join([replica.member for replica in config.replicas])
        yield Note(entry, "epoch", f"epoch {config.epoch} begins, with replicas of {members}")
    for event in timer_events_of(batch):
        yield TimerEvent(entry, event)
    for done in operations_of(batch):
        yield SelectedOperation(done, describe(done, config))
    for replica, override in overrides_in(batch, config):
        text = (
            f"replica {replica} of {config.replicas[replica].member} states an override: it executes with "
            f"the release {override.code} from batch {override.since + 1} on, without an approval"
        )
        yield Note(entry, "override", text)
    if upgrade := release_put_in_force(batch):
        yield Note(entry, "release", describe_release_in_force(upgrade))
    for evidence in batch.batch.evidence:
        member = config.replicas[evidence.accused].member
        yield Note(entry, "evidence", f"evidence against replica {evidence.accused} of {member}")


def _in_time(archive: Archive, run: range, wanted: Selection) -> Iterator[range]:
    if not isinstance(wanted.since, datetime) and not isinstance(wanted.until, datetime):
        yield run
        return
    since_ns = nanoseconds_of(wanted.since) if isinstance(wanted.since, datetime) else 0
    times = range(since_ns, nanoseconds_of(wanted.until) if isinstance(wanted.until, datetime) else 1 << 64)

    def may_fit(entry: JournalEntry | range) -> bool:
        return isinstance(entry, range) or entry.time_ns in times

    start = run.start
    for fits, entries in groupby(archive.read_entries(run.start, run.stop - 1), may_fit):
        stop = start + sum(len(entry) if isinstance(entry, range) else 1 for entry in entries)
        if fits:
            yield range(start, stop)
        start = stop


def _fits(item: SelectedOperation | TimerEvent | Note, wanted: Selection) -> bool:
    if not isinstance(item, SelectedOperation):
        is_on_topic = wanted.topic is None or (isinstance(item, TimerEvent) and _has_topic(item.event, wanted.topic))
        return wanted.client is None and wanted.key is None and is_on_topic
    done, described = item
    return (
        (wanted.everything or described.kind in ("call", "admin"))
        and (wanted.client is None or _named(wanted.client).overlaps(_one(done.client.encode())))
        and (wanted.key is None or any(map(_named(wanted.key).overlaps, described.keys)))
        and (wanted.topic is None or any(_has_topic(event, wanted.topic) for event in done.events))
    )


def _has_topic(event: JournalEvent, prefix: bytes) -> bool:
    return event.topic.startswith(prefix)


def _one(name: bytes) -> Keys:
    return Keys(name, name + b"\0")


def _named(pattern: bytes) -> Keys:
    return Keys(pattern[:-1], prefix_end(pattern[:-1])) if pattern.endswith(b"*") else _one(pattern)


def last_before(archive: Archive, time: datetime) -> Seq | None:
    """Return the batch that precedes the first batch at or after `time`, or None if the archive ends before that time.

    With this definition, every archive that reaches the time gives the same answer.  Raises BftError if the time may
    fall within a gap.
    """
    until_ns = nanoseconds_of(time)
    previous = 0
    for kept in archive.ranges:
        for entry in archive.read_entries(kept.start, kept.stop - 1):
            if isinstance(entry, range):
                continue
            if entry.time_ns < until_ns:
                previous = entry.seq
            elif entry.seq == previous + 1:
                return previous
            else:
                raise InvalidArgument(
                    f"the archive is missing the batches before {entry.seq}, which is already later than --until; pass "
                    "a later time or a batch number"
                )
    return None
