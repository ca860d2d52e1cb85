"""`bft copy --verify`: compares a copy with the state that it claims to contain, and changes nothing.

The state comes from the copier's cache, which may be in use, or from the replicas if it is their latest checkpoint.
"""

import asyncio
import tempfile
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Final

from bft.client import Client, connect
from bft.client.admin import StateReader
from bft.common.config import short_id
from bft.errors import ConfigurationError, VerificationFailed
from bft.ops.copy.cache import read_copied
from bft.ops.copy.comparison import described, differences_in, range_from
from bft.ops.copy.copier import CopyOptions, administrator_for, cache_of, tables_of
from bft.ops.copy.tables import SourceTable
from bft.ops.copy.writer import Head, stored_head, stored_layouts
from bft.ops.progress import Report, ignore
from bft.ops.sql.database import Database, DatabaseUnavailable
from bft.state.remnants import Remnants
from bft.state.snapshot import Snapshot
from bft.storage.backup import open_certificate
from bft.storage.block_file import scratch_blocks

_ATTEMPTS: Final = 10  # a running copier may move on while its cache is being read
_PAUSE_S: Final = 0.2


async def verify_copy(options: CopyOptions) -> Head:
    """Return the head of a correct copy.  Raises VerificationFailed for a difference, or another BftError."""
    identity = administrator_for(options)
    async with connect(options.cluster, identity=options.identity, timeout=options.timeout_s, session=False) as client:
        with closing(options.open_database()) as database, scratch_blocks(Path(tempfile.gettempdir())) as blocks:
            remnants = Remnants(blocks)
            for _ in range(_ATTEMPTS):
                with database.snapshot():
                    head = _head_of(database, client)
                    state = read_copied(cache_of(options, database), head.cluster, remnants)
                    if state is None:
                        _, state = await StateReader(
                            client.cluster, identity, open_certificate, ignore, remnants
                        ).read()
                    true = Head.of(state, cluster=head.cluster, service=client.cluster.service)
                    if true.seq == head.seq or true.root == head.root:
                        tables = await tables_of(client, state, true, database)
                        _require_equal(database, true, tables, state, options.progress)
                        return head
                await asyncio.sleep(_PAUSE_S)
    raise DatabaseUnavailable(
        f"nothing was compared, because the state that {database.name} claims to contain is not available; specify its "
        "copier's --cache, or run `bft copy --once`, which also repairs the copy"
    )


def _head_of(database: Database, client: Client) -> Head:
    head = stored_head(database)
    if head is None:
        raise VerificationFailed(f"{database.name} contains no copied state; run `bft copy` without --verify")
    if head.cluster != client.cluster.cluster:
        raise ConfigurationError(
            f"{database.name} is a copy of the cluster {short_id(head.cluster)}; specify that one with --cluster"
        )
    return head


def _require_equal(
    database: Database, head: Head, tables: list[SourceTable], state: Snapshot, progress: Report
) -> None:
    found = [line for table in tables for line in _differences(database, table, state, progress)]
    if stored_head(database) != head:
        found.append("a changed row in bft_copy")
    elif found and stored_layouts(database) != {table.sql.name: table.layout for table in tables}:
        raise ConfigurationError(
            f"{database.name} cannot be verified, because this version of bft has not written its tables; run "
            "`bft copy` without --verify to convert it"
        )
    if found:
        raise VerificationFailed(
            f"{database.name} differs from the state after batch {head.seq}: it has {', '.join(found)}; run `bft copy` "
            "without --verify to repair it"
        )


def _differences(database: Database, table: SourceTable, state: Snapshot, progress: Report) -> Iterator[str]:
    if not database.has_columns_of(table.sql):
        yield f"no table {table.sql.name} with the expected columns"
        return
    counts: Counter[str] = Counter()
    done = 0
    start: bytes | None = table.prefix
    while start is not None:
        keys = range_from(table, state, start)
        counts += differences_in(database, table, state, keys)
        done += len(keys.keys)
        progress(f"comparing {table.sql.name}: {done:,} rows")
        start = keys.end
    if counts:
        yield described(table, counts)
