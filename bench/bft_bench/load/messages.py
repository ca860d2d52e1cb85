"""What a run and its load processes tell each other."""

from pathlib import Path

from msgspec import Struct

from bft_bench.load.record_writer import Kind
from bft_bench.options import BenchOptions


class Plan(Struct):
    """The first message to a load process."""

    options: BenchOptions
    directory: Path  # of the system
    prefix: str  # of the keys
    clients: list[int]


class Records(Struct):
    """A load process's answer after each period of work: see `RecordWriter`."""

    file: Path
    kinds: list[Kind]


class Totals(Struct):
    """A load process's last message."""

    log: Path
    fast_reads: int  # acknowledged operations that were answered without being ordered
    other_reads: int  # ordered, and not in the log
    refusals: dict[str, int]
    falsehoods: dict[str, int]
    has_used_sdk: bool  # whether the workload made further calls, which are neither counted nor logged
