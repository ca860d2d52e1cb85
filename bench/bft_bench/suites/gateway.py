"""`bench/tools.py gateway`: compare `bft etcd` with a three-member etcd cluster, using the same client code for both.

Both systems stay up for the whole run and take turns, so that changes in the machine's speed affect them equally.
"""

import random
import statistics
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any, Final, TypeAlias

from bft.errors import VerificationFailed
from bft.gateways.etcd.messages import RangeRequest, RangeResponse
from bft_bench import machine
from bft_bench.helper import Step, together
from bft_bench.janitor import workplace
from bft_bench.options import BenchOptions
from bft_bench.run import in_turns, run_on
from bft_bench.show import rate
from bft_bench.suites.scale import WRITERS, store_bytes_for
from bft_bench.systems.base import BUNDLE, System
from bft_bench.systems.etcd import EtcdSystem, GatewaySystem, GrpcSession
from bft_bench.turns import compared
from bft_bench.verdict import require_no_violation

_CLIENTS: Final = 4
_INFLIGHT: Final = 32  # per client
_TURN_S: Final = 2.0  # many times the latency of a call
_PAGE_KEYS: Final = 500  # the page size that Kubernetes clients request
_CHANGED_KEYS: Final = 1000  # between the first page and the later page
_STARTS: Final = 3
_PREFIX: Final = b"/registry/pods/"
_PREFIX_END: Final = b"/registry/pods0"

COLUMNS: Final = ("", "gateway#", "etcd#", "gateway / etcd#")
ROWS: Final = {
    "gets_per_s": f"gets a second, concurrency {_CLIENTS * _INFLIGHT}",
    "gets_cpu_us": "CPU time of all servers for a get, us",
    "puts_per_s": f"puts a second, concurrency {_CLIENTS * _INFLIGHT}",
    "puts_cpu_us": "CPU time of all servers for a put, us",
    "first_page_ms": f"the first page of {_PAGE_KEYS} keys, ms",
    "later_page_ms": "a later page at the first page's revision, ms",
    "empty_start_ms": "start with an empty store, ms",
    "large_start_ms": "start with the large store, ms",
    "empty_start_mb": "memory after a start with an empty store, MiB",
    "large_start_mb": "memory after a start with the large store, MiB",
    "used_mb": "memory after all calls, MiB",
}

Samples: TypeAlias = defaultdict[str, list[float]]  # by the name of the row


@dataclass(frozen=True, slots=True)
class GatewayOptions:
    """Options for `bench/tools.py gateway`: the size of the large range, and how often each system is measured."""

    keys: int
    value_size: int
    turns: int


@dataclass(frozen=True, slots=True)
class _Side:
    """A running system, and its measurements so far."""

    name: str  # as for --system
    system: System
    session: GrpcSession
    samples: Samples


async def measure(options: GatewayOptions, step: Step) -> dict[str, Any]:
    """Measure both systems, and return the contents of gateway.json.  Raises BftError or OSError."""
    store_bytes = 2 * store_bytes_for(options.keys, options.value_size)  # with space for old versions
    own: Samples = defaultdict(list)
    other: Samples = defaultdict(list)
    with workplace() as scratch:
        gateway = GatewaySystem(scratch / "gateway", store_bytes=store_bytes)
        etcd = EtcdSystem(scratch / "etcd", store_bytes=store_bytes)
        for system in (gateway, etcd):
            system.directory.mkdir()
        step("starting the gateway and etcd")
        async with gateway.running(), etcd.running():
            await _measure_starts(gateway, "empty", own)
            async with gateway.session(0) as to_gateway, etcd.session(0) as to_etcd:
                sides = [_Side("gateway", gateway, to_gateway, own), _Side("etcd", etcd, to_etcd, other)]
                for calls in ("gets", "puts"):
                    step(f"{calls}: {options.turns} turns of each system")
                    await _measure_calls(sides, calls, options)
                await _measure_pages(sides, options, step)
            own["used_mb"].append(machine.resident_mb(gateway.pid) or 0.0)
            step("restarting the gateway")
            await _measure_starts(gateway, "large", own)
    samples = {side.name: side.samples for side in sides}
    return {
        "schema": "bft-bench-gateway/1",
        "options": asdict(options),
        "machine": machine.describe(),
        "figures": {
            name: {row: statistics.median(values) for row, values in found.items()} for name, found in samples.items()
        },
        "samples": samples,
    }


def rows(figures: Mapping[str, Mapping[str, float]]) -> Iterator[tuple[str, ...]]:
    """Yield the rows of the results table, in the order of `COLUMNS`."""
    for name, title in ROWS.items():
        own = figures["gateway"][name]
        other = figures["etcd"].get(name)
        if other:
            yield title, rate(own), rate(other), f"{own / other:.2f}"
        else:
            yield title, rate(own), "", ""


async def _measure_starts(gateway: GatewaySystem, store: str, samples: Samples) -> None:
    for _ in range(_STARTS):
        samples[f"{store}_start_ms"].append(1000 * await gateway.restart())
        samples[f"{store}_start_mb"].append(machine.resident_mb(gateway.pid) or 0.0)


async def _measure_calls(sides: Sequence[_Side], calls: str, options: GatewayOptions) -> None:
    """Apply the load of `bft bench run` to each side in turn, and check each side's history."""
    reads = 1.0 if calls == "gets" else 0.0
    load = BenchOptions(clients=_CLIENTS, concurrency=_CLIENTS * _INFLIGHT, value_size=options.value_size, reads=reads)
    running = [(replace(load, system=side.name, duration_s=_TURN_S), side.system) for side in sides]
    found = await run_on(running, lambda _: None, turns=options.turns)
    for side, results in zip(sides, found, strict=True):
        require_no_violation(side.name, results[0].document["checks"])
        turns = [compared(result.document["figures"]) for result in results]
        side.samples[f"{calls}_per_s"] = [turn["operations_per_s"] for turn in turns]
        side.samples[f"{calls}_cpu_us"] = [turn["replicas_cpu_us_per_operation"] for turn in turns]


async def _measure_pages(sides: Sequence[_Side], options: GatewayOptions, step: Step) -> None:
    """List keys as Kubernetes does: the first page fixes the revision, and keys change before a later page is read."""
    for side in sides:
        step(f"writing {options.keys:,} keys to {side.name}")
        await _write(side.session, range(options.keys), options.value_size)
    step("reading pages")
    revisions = {}
    for side in in_turns(sides, options.turns):
        revisions[side.name] = await _read_page(side, "first_page_ms", range(options.keys), revision=0)
    later = range(options.keys // 2, options.keys)
    for side in sides:
        await _write(side.session, later[:: max(1, len(later) // _CHANGED_KEYS)], options.value_size)
    for side in in_turns(sides, options.turns):
        await _read_page(side, "later_page_ms", later, revision=revisions[side.name])


async def _write(session: GrpcSession, numbers: range, value_size: int) -> None:
    bundles = (numbers[first : first + BUNDLE] for first in range(0, len(numbers), BUNDLE))

    async def write() -> None:
        for bundle in bundles:
            await session.put_all([(_key(number), random.randbytes(value_size)) for number in bundle])

    await together(*(write() for _ in range(WRITERS)))


async def _read_page(side: _Side, row: str, numbers: range, *, revision: int) -> int:
    """Time reading a page that starts at the first key in `numbers`, and return the store's revision."""
    request = RangeRequest(key=_key(numbers[0]), range_end=_PREFIX_END, limit=_PAGE_KEYS, revision=revision)
    began = time.monotonic()
    page = await side.session.range(request)
    side.samples[row].append(1000 * (time.monotonic() - began))
    if not _is_right_page(page, numbers, revision=revision):
        raise VerificationFailed(f"{side.name} returned an incorrect page of keys, so no results are reported")
    return page.header.revision


def _is_right_page(page: RangeResponse, numbers: range, *, revision: int) -> bool:
    """Return whether the page has the first keys in `numbers` as of `revision` (0 for now), and the right count."""
    return (
        [pair.key for pair in page.kvs] == [_key(number) for number in numbers[:_PAGE_KEYS]]
        and all(pair.mod_revision <= (revision or page.header.revision) for pair in page.kvs)
        and (page.count, page.more) == (len(numbers), len(numbers) > _PAGE_KEYS)
    )


def _key(number: int) -> bytes:
    return b"%s%012d" % (_PREFIX, number)
