"""`python -m tests.campaigns.attacks.neighbours CLUSTER ATTACK ordinary|hostile`: the victim's neighbours.

The process prints a line when the neighbours are ready, and begins after reading a line.  At the end of its input the
process prints the seconds of CPU time that the neighbours' work took, and exits.
"""

import asyncio
import logging
import os
import sys
import time
from collections.abc import Callable, Coroutine
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any, Final

import bft
from bft.common.net.tcp import allow_open_files
from tests.campaigns.attacks import below_frames
from tests.campaigns.attacks.hostile import LARGE, Relayer, Tenant
from tests.campaigns.attacks.table import ATTACKS, Attack

CONCURRENCY: Final = 32  # for an ordinary client
VALUE: Final = bytes(64)
WAIT_MAX_S: Final = 120.0

Work = Callable[[], Coroutine[Any, Any, None]]


def keys_of(name: str) -> list[bytes]:
    """An ordinary client writes each of these keys again as soon as the last write is answered."""
    return [f"{name}/{number}".encode() for number in range(CONCURRENCY)]


async def ordinary(directory: Path, attack: Attack, clients: AsyncExitStack) -> list[Work]:
    async def work(client: bft.Client, key: bytes) -> None:
        while True:
            await client.put(key, VALUE)

    works: list[Work] = []
    for name in attack.ordinary_names:
        client = await clients.enter_async_context(bft.connect(directory, identity=name, timeout=WAIT_MAX_S))
        works += [partial(work, client, key) for key in keys_of(name)]
    return works


async def hostile(directory: Path, attack: Attack, tasks: asyncio.TaskGroup) -> list[Work]:
    relayer = Relayer(directory, attack.relays, tasks) if attack.relays else None
    roles = list(zip(attack.hostile_names, attack.tenants, strict=True))
    tenants = [
        (Tenant(directory, name, tasks, relayer), role) for name, role in roles if role not in below_frames.ROLES
    ]
    firsts = {role: tenant for tenant, role in reversed(tenants)}
    await asyncio.gather(*(tenant.prepare(role, writes=firsts[role] is tenant) for tenant, role in tenants))
    works: list[Work] = [partial(tenant.attack, role) for tenant, role in tenants]
    works += [partial(below_frames.tenant, directory, name, role) for name, role in roles if role in below_frames.ROLES]
    if "unread" in attack.tenants:
        async with bft.connect(directory, identity=attack.hostile_names[0], timeout=WAIT_MAX_S) as client:
            await client.put(b"large0", LARGE)
    works += [relayer.attack] if relayer else []
    works += [partial(below_frames.member, directory, attack.member)] if attack.member else []
    return works + [partial(below_frames.strangers, directory)] * attack.strangers


async def main(directory: Path, attack: Attack, kind: str) -> None:
    async with AsyncExitStack() as clients, asyncio.TaskGroup() as tasks:
        works = await (hostile(directory, attack, tasks) if kind == "hostile" else ordinary(directory, attack, clients))
        os.write(sys.stdout.fileno(), b"ready\n")
        await asyncio.to_thread(sys.stdin.readline)
        began_s = time.process_time()
        for work in works:
            tasks.create_task(work())
        await asyncio.to_thread(sys.stdin.read)
        os.write(sys.stdout.fileno(), b"%f\n" % (time.process_time() - began_s))
        os._exit(0)  # a clean shutdown would wait until the replicas have read everything


if __name__ == "__main__":
    allow_open_files(65_536)
    logging.getLogger("asyncio").setLevel(logging.ERROR)  # it warns about every write to a closed connection
    asyncio.run(main(Path(sys.argv[1]), ATTACKS[sys.argv[2]], sys.argv[3]))
