"""A store whose import has effects, and a client that must not notice its switch of releases."""

import asyncio
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from bft.client import connect
from tests.helpers.processes.cluster import load

SERVICE = "till:Till"
# Each import leaves marks in the interpreter and in what survives `exec`, and fails if it finds another import's marks.
# Once the file `mishap` exists in a replica's directory, its statement runs at the audit event that it names.
SOURCE = """
import asyncio, decimal, os, pathlib, signal, sys
from bft.kv import KeyValue

assert decimal.getcontext().prec != 8 and "TILL" not in os.environ and os.getcwd() != "/usr" and os.umask(0o75) != 0o75
decimal.getcontext().prec = 8
os.environ["TILL"] = "imported"
os.chdir("/usr")
asyncio.run(asyncio.sleep(0))
HOME = pathlib.Path(sys.argv[-1])

def on_event(event, arguments):
    if event == "os.rename":
        event += " " + pathlib.Path(arguments[1]).name
    if event in ("os.rename paused", "os.exec", "till") and (HOME / "mishap").exists():
        when, statement = (HOME / "mishap").read_text().splitlines()
        if when == event:
            (HOME / "mishap").unlink()
            exec(statement)

sys.addaudithook(on_event)
sys.audit("till")

class Till(KeyValue):
    def apply(self, ctx, operation):
        if b"announced" in operation:
            print("announced")
        return super().apply(ctx, operation)

    def end_batch(self, ctx):
        assert decimal.getcontext().prec == 8
        super().end_batch(ctx)
"""


async def beside_a_client(cluster: Path, action: Callable[[], object]) -> None:
    """Run `action` in a thread.  Fails if a call fails, a watch misses an event, or a lock of 10 s is lost."""
    async with connect(cluster, timeout=60) as client, client.lock(b"lock", ttl=10):
        since = await client.put(b"begin", b"")

        async def watch() -> list[bytes]:
            keys: list[bytes] = []
            async for change in client.watch(b"0/", since=since):
                keys += [event.key for event in change.events]
                if b"0/end" in keys:
                    break
            return keys

        watching = asyncio.create_task(watch())
        async with load(client, concurrency=1) as seen:
            await asyncio.to_thread(action)
            await seen.grows(by=20)
        await client.put(b"0/end", b"")
        assert await watching == [*seen.done, b"0/end"]


if __name__ == "__main__":  # python -m tests.helpers.processes.till CLUSTER COMMAND...
    asyncio.run(beside_a_client(Path(sys.argv[1]), lambda: subprocess.check_call(sys.argv[2:])))
