"""Finds where the replicas' states diverged: the first request that differs, and the affected keys and values.

This module compares the replicas' answers to EXAMINE.  Up to f replicas may lie, so every finding lists its sources,
and the service is blamed only if more than f replicas differ from the most common answer.  In that case smaller
differences are omitted, because otherwise a faulty replica could hide a bug in the service behind invented differences.

A replica hides names from an administrator that is not allowed to read all keys.  A member can still find those names
on its own replica's disk.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from itertools import takewhile, zip_longest
from types import MappingProxyType
from typing import Annotated, Final

import msgspec.json
from msgspec import Meta, Struct
from msgspec.structs import replace

from bft.client.admin import BadResponse, ask_for_json
from bft.client.identity import ClientIdentity
from bft.common.codec import Examine
from bft.common.codec.sizes import PROVE_KEY
from bft.common.config import ClusterConfig
from bft.common.config.replica import load_replica
from bft.common.escaping import plain
from bft.common.net.resolver import timeout_after_lookup
from bft.errors import BftError, InvalidMessage, NoQuorum
from bft.execution.activity import and_others, name_of
from bft.execution.event_log import is_event, readable_event
from bft.execution.trace import ALIAS, BatchTrace
from bft.ops.directory import ClusterDirectory
from bft.ops.status.advice import LOCAL, Advice
from bft.ops.status.finding import by_claim, listed
from bft.protocol.contract.canonical import readable_call
from bft.protocol.quorum import Quorums
from bft.state.tree_keys import application_key
from bft.storage.recent_results import read_trace

type Traces = Mapping[int, Callable[[int], BatchTrace | None]]  # by replica: reads the trace of a batch

_NO_TRACES: Final[Traces] = MappingProxyType({})
_BATCHES_MAX: Final = 8  # the most batches that are examined in detail
_KEYS_MAX: Final = 5
_SHOWN_BYTES: Final = 120
_ANSWER_S: Final = 4.0
_Text = Annotated[str, Meta(max_length=64)]
_Hex = Annotated[str, Meta(pattern=r"\A(?:[0-9a-f]{2})*\Z")]
_Key = Annotated[str, Meta(pattern=r"\A(?:[0-9a-f]{2})+\Z", max_length=2 * (PROVE_KEY + 1))]


class _Step(Struct, frozen=True):
    """One step in the execution of a batch.  See `bft.replica.monitoring.examination`."""

    results: _Text = ""
    writes: _Text = ""
    keys: tuple[tuple[_Key, _Text], ...] = ()  # each with a digest of its value
    client: _Text = ""
    number: int = 0
    operation: _Hex = ""
    operations: int = 0
    is_foreign: bool = False  # a request from another member, whose names are hidden


class _Answer(Struct):
    is_keyed: bool = False  # keyed digests cannot be compared with unkeyed ones
    batches: tuple[tuple[Annotated[int, Meta(gt=0, lt=1 << 62)], _Text], ...] = ()
    steps: tuple[_Step, ...] = ()
    is_readable: bool = False
    value: _Hex | None = None


def own_traces(cluster: ClusterDirectory) -> Traces:
    """Return readers for the execution traces on the disks of the replicas in the directory."""
    traces = {}
    for replica in cluster.local:
        with suppress(BftError):
            data = load_replica(cluster.replica(replica)).data
            traces[replica] = partial(read_trace, data, cluster.config.parameters.checkpoint_interval)
    return traces


async def explain_divergence(
    config: ClusterConfig,
    identity: ClientIdentity,
    replicas: list[int],
    *,
    after: int = 0,
    own: Traces = _NO_TRACES,
    advice: Advice = LOCAL,
) -> list[str]:
    """Return findings about recent batches after `after` that the replicas executed differently, if there are any."""
    quorums = Quorums.of(config.parameters.n)
    asked = _Replicas(config, identity, replicas, own)
    rows: list[tuple[int, dict[int, _Step]]] = []  # a batch, and one of its steps at each replica
    for seq in _differing(await asked.digests(after), quorums)[:_BATCHES_MAX]:
        rows += [(seq, steps) for steps in await asked.steps(seq)]
    first = _differing([((seq, steps), _effects(steps)) for seq, steps in rows], quorums)[:1]
    keys = list(dict.fromkeys(_differing([each for _, steps in rows for each in _written(steps)], quorums)))
    findings = [_first_difference(seq, steps, quorums, advice) for seq, steps in first]
    findings += [await asked.describe(bytes.fromhex(key)) for key in keys[:_KEYS_MAX]]
    if len(keys) > _KEYS_MAX:
        findings.append(f"at least {len(keys) - _KEYS_MAX} more keys differ")
    return findings


async def find_dissent(
    config: ClusterConfig,
    identity: ClientIdentity,
    replicas: list[int],
    suspects: Collection[int],
    *,
    after: int,
    own: Traces = _NO_TRACES,
) -> tuple[list[int], str] | None:
    """Find the first request after batch `after` on which any of the suspects disagrees with f + 1 replicas.

    Returns those suspects and a description of the request, or None.  Any f + 1 replicas include a correct one, so
    faulty replicas cannot make a suspect look wrong.  Raises NoQuorum if a suspect does not answer, or if so few of
    the `replicas` do that it could not be outvoted.
    """
    quorums = Quorums.of(config.parameters.n)
    asked = _Replicas(config, identity, replicas, own)

    def outvoted(said: Mapping[int, Hashable]) -> list[int]:
        vouched = set(quorums.agreed([[answer] for answer in said.values()]))
        return [replica for replica in said if replica in suspects and vouched - {said[replica]}]

    batches = await asked.digests(after)
    silent = {*replicas, *suspects}.difference(asked.answering)
    if silent.intersection(suspects) or len(asked.answering) < min(len(replicas), quorums.weak + 1):
        raise NoQuorum(f"replica {listed(sorted(silent))} did not report any")
    for seq in [seq for seq, digests in batches if outvoted(digests)][:_BATCHES_MAX]:
        for steps in await asked.steps(seq):
            if differing := outvoted(_effects(steps)):
                return differing, f"{_request(steps)}, in batch {seq}"
    return None


class _Replicas:
    """The replicas that have answered every question so far."""

    def __init__(self, config: ClusterConfig, identity: ClientIdentity, replicas: list[int], own: Traces) -> None:
        self._own = own
        self._config = config
        self._identity = identity
        self.answering = replicas

    async def examine(self, seq: int = 0, key: bytes = b"") -> dict[int, _Answer]:
        answers = await asyncio.gather(*[self._ask(replica, Examine(0, seq, key)) for replica in self.answering])
        found = {replica: answer for replica, answer in zip(self.answering, answers, strict=True) if answer is not None}
        self.answering = list(found)
        return found

    async def digests(self, after: int) -> list[tuple[int, dict[int, str]]]:
        """Return the batches after `after` in order, each with the digests that the replicas report for it."""
        digests: dict[int, dict[int, str]] = {}
        answers = await self.examine()
        keyed = [replica for replica, answer in answers.items() if answer.is_keyed]
        plain = [replica for replica, answer in answers.items() if not answer.is_keyed]
        self.answering = max(keyed, plain, key=len)
        for replica in self.answering:
            for seq, digest in answers[replica].batches:
                digests.setdefault(seq, {})[replica] = digest
        return [(seq, digests[seq]) for seq in sorted(digests) if seq > after]

    async def steps(self, seq: int) -> list[dict[int, _Step]]:
        """Return each step of a batch, as reported by each replica that has executed the batch."""
        answers = {replica: answer.steps for replica, answer in (await self.examine(seq)).items() if answer.steps}
        rows = [dict(zip(answers, row, strict=True)) for row in zip_longest(*answers.values(), fillvalue=_Step())]
        for replica in sorted(self._own.keys() & answers.keys()):
            trace = self._own[replica](seq)
            if trace is not None and len(trace.steps) == len(answers[replica]):
                return _with_names(rows, replica, trace)
        return rows

    async def _ask(self, replica: int, question: Examine) -> _Answer | None:
        try:
            async with timeout_after_lookup(self._config.located[replica].client, _ANSWER_S):
                return msgspec.convert(await ask_for_json(self._config, replica, self._identity, question), _Answer)
        except BadResponse, InvalidMessage, OSError, ValueError:
            return None

    async def describe(self, key: bytes) -> str:
        """Return a finding about a key of the state tree that the replicas wrote differently."""
        if key.startswith(ALIAS):
            return "a key or an event differs, but the policy does not allow this administrator to read it"
        is_own = key.startswith(application_key(b""))
        what = f"the key {_text(key[1:])}" if is_own else "an event"
        answers = await self.examine(key=key)
        values = {replica: answer.value for replica, answer in answers.items() if answer.is_readable}
        if not values:
            return f"{what} differs, but the policy does not allow this administrator to read it"
        if len(set(values.values())) == 1:
            return f"{what} was written differently, but at least the beginning of its value now matches everywhere"
        held = {replica: None if value is None else bytes.fromhex(value) for replica, value in values.items()}
        if not is_own:
            events = {replica: value and readable_event(value) for replica, value in held.items()}
            held = events if _dissent(events) else held
        columns = zip(*[value or b"" for value in held.values()], strict=False)
        same = sum(1 for _ in takewhile(lambda column: len(set(column)) == 1, columns))  # leading bytes
        start = 0 if same < _SHOWN_BYTES * 3 // 4 else same - _SHOWN_BYTES // 2

        def shown(value: bytes | None) -> str:
            if value is None:
                return "nothing"
            ellipsis = "..." if start > 0 else ""
            return ellipsis + _text(value[start:])

        return f"{what} differs: {_by_answer(held, shown)}"


def _with_names(rows: list[dict[int, _Step]], replica: int, trace: BatchTrace) -> list[dict[int, _Step]]:
    """Put the names from one replica's own trace into the steps of all replicas."""
    keys: dict[str, str] = {}
    for row, step in zip(rows, trace.steps, strict=False):
        keys |= {alias: key.hex() for (alias, _), (key, _) in zip(row[replica].keys, step.keys, strict=False)}
    named = []
    for row, step in zip_longest(rows, trace.steps):
        request = {}
        if step is not None and step.client_name and row[replica].is_foreign:
            operation = name_of(step.operation).encode().hex()  # the arguments require the right to read all keys
            request = {"client": step.client_name, "number": step.number, "operation": operation}
            request |= {"operations": step.operations, "is_foreign": False}
        named.append(
            {
                other: replace(each, keys=tuple([(keys.get(key, key), value) for key, value in each.keys]), **request)
                for other, each in row.items()
            }
        )
    return named


def _dissent[T: Hashable](said: Mapping[int, T]) -> int:
    """Count the replicas that differ from the most common answer."""
    return len(said) - max(Counter(said.values()).values())


def _differing[P, T: Hashable](places: Iterable[tuple[P, Mapping[int, T]]], quorums: Quorums) -> list[P]:
    """Return the places where more than f replicas dissent or, if there are none, where any replica does."""
    counts = [(place, _dissent(said)) for place, said in places]
    widespread = [place for place, dissent in counts if dissent > quorums.f]
    return widespread or [place for place, dissent in counts if dissent]


def _effects(steps: Mapping[int, _Step]) -> dict[int, tuple[str, str]]:
    return {replica: (step.results, step.writes) for replica, step in steps.items()}


def _written(steps: Mapping[int, _Step]) -> list[tuple[str, dict[int, str | None]]]:
    """Return the keys that one step wrote, in hexadecimal, each with the digest of its value at each replica."""
    written = {replica: dict(step.keys) for replica, step in steps.items()}
    keys = dict.fromkeys([key for each in written.values() for key in each])
    shown = [
        key for key in keys if key.startswith((application_key(b"").hex(), ALIAS.hex())) or is_event(bytes.fromhex(key))
    ]
    return [(key, {replica: each.get(key) for replica, each in written.items()}) for key in shown]


def _request(steps: Mapping[int, _Step]) -> str:
    """Describe a step as most replicas report it."""
    names = Counter([(step.client, step.number, step.operation, step.operations) for step in steps.values()])
    client, number, operation, operations = names.most_common(1)[0][0]
    if 2 * sum([step.is_foreign for step in steps.values()]) > len(steps):
        return "a request of another member"
    what = f"request {number} of {plain(client)}" if client else "a timer"
    if operation:
        what += f", {(readable_call(bytes.fromhex(operation)) or _text(bytes.fromhex(operation)))[: 2 * _SHOWN_BYTES]}"
        what += and_others(operations)
    return what


def _first_difference(seq: int, steps: Mapping[int, _Step], quorums: Quorums, advice: Advice) -> str:
    what = _request(steps)
    parts = [part for part in ("results", "writes") if len({getattr(step, part) for step in steps.values()}) > 1]
    said = _effects(steps)
    groups = " / ".join([listed(group) for group in by_claim(said).values()])
    found = f"the first difference is in batch {seq}: {what}, has different {' and '.join(parts)} at replicas {groups}"
    if _dissent(said) <= quorums.f:
        return found
    return (
        f"{found}; the service is not deterministic (for example, it uses a clock, randomness, a set or a "
        f"variable outside the store), or the replicas' code or settings differ; fix the code, {advice.resume}"
    )


def _by_answer[T: Hashable](said: Mapping[int, T], shown: Callable[[T], str]) -> str:
    return "; ".join([f"{shown(answer)} at {listed(group)}" for answer, group in by_claim(said).items()])


def _text(data: bytes) -> str:
    """Format bytes as quoted, printable ASCII, truncated if necessary."""
    ellipsis = "..." if len(data) > _SHOWN_BYTES else ""
    return repr(data[:_SHOWN_BYTES])[1:] + ellipsis
