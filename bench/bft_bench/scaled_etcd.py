"""Three members of etcd for `bft bench scale`, handled with etcdctl."""

import asyncio
import contextlib
import json
import shutil
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import Any, Final

from bft.errors import EnvironmentFailure, Timeout
from bft.ops import launcher
from bft_bench.etcd import MEMBERS, SERVER_CA_FILE, EtcdSystem, GrpcSession, quota_for
from bft_bench.helper import ProcessFailed
from bft_bench.scaled_systems import PATIENCE_S, POLL_S, ScaledSystem

_SNAPSHOT_COUNT: Final = 200  # by default a member keeps 100,000 entries of its log in memory


@contextlib.asynccontextmanager
async def started_etcd(directory: Path, *, store_bytes: int) -> AsyncIterator[ScaledSystem]:
    """Start the members, with space for the store and its old versions.  Raises BftError or OSError."""
    if shutil.which("etcdctl") is None:
        raise EnvironmentFailure("etcdctl is not installed: apt install etcd-client")
    await asyncio.to_thread(directory.mkdir)
    system = EtcdSystem(directory, {"snapshot-count": _SNAPSHOT_COUNT, **quota_for(store_bytes)})
    async with system.running(), system.session(0) as session:
        yield _EtcdMembers(system, session)


class _EtcdMembers:
    """etcd as a `ScaledSystem`.  The client is connected to the leader, and a follower is killed."""

    def __init__(self, system: EtcdSystem, session: GrpcSession) -> None:
        self._system = system
        self._leader = system.leader
        self._member = (self._leader + 1) % MEMBERS
        self._is_wiped = False
        self.put_all = session.put_all
        self.get = session.get

    @property
    def data_directory(self) -> Path:
        return self._system.directory / f"m{self._member}"

    def pids(self) -> Sequence[int | None]:
        return [server.pid for server in self._system.servers]

    async def leader_changes(self) -> int:
        return int((await self._status(self._leader))["raftTerm"])

    async def kill(self, *, wipe: bool) -> None:
        member_id = (await self._status(self._member))["header"]["member_id"]
        server = self._system.servers[self._member]
        server.kill()
        await server.wait()
        self._is_wiped = wipe
        if wipe:  # etcd takes no member back that has lost its data
            await asyncio.to_thread(shutil.rmtree, self.data_directory)
            await self._until_accepted("member", "remove", f"{member_id:x}")
            peer = f"--peer-urls={self._system.peer_url(self._member)}"
            await self._until_accepted("member", "add", f"m{self._member}", peer)

    async def bring_back(self) -> None:
        joining = ["--initial-cluster-state=existing"] if self._is_wiped else []
        self._system.servers[self._member] = await self._system.spawn([*self._system.command(self._member), *joining])
        async with asyncio.timeout(PATIENCE_S):
            while True:
                with contextlib.suppress(Timeout):
                    async with self._system.session_at(self._member) as session:  # a new channel has no backoff
                        await session.get(b"bench")
                    return
                await asyncio.sleep(POLL_S)

    def backup_commands(self, scratch: Path) -> dict[str, list[str]]:
        etcdctl, file = self._etcdctl(self._leader), str(scratch / "backup")
        return {
            "backup": [*etcdctl, "snapshot", "save", file],
            "verify": [*etcdctl, "snapshot", "status", file],
            "restore": [*etcdctl, "snapshot", "restore", file, f"--data-dir={scratch / 'restored'}"],
        }

    def _etcdctl(self, member: int) -> list[str]:
        files = {"cacert": SERVER_CA_FILE, "cert": "client.crt", "key": "client.key"}
        options = [f"--{option}={self._system.directory / name}" for option, name in files.items()]
        return ["etcdctl", f"--endpoints={self._system.client_url(member)}", *options]

    async def _status(self, member: int) -> Any:
        return json.loads(await self._run(member, "endpoint", "status", "--write-out=json"))[0]["Status"]

    async def _until_accepted(self, *arguments: str) -> None:
        """Etcd refuses a change of members until the other members have been connected for some seconds."""
        async with asyncio.timeout(PATIENCE_S):
            while True:
                with contextlib.suppress(ProcessFailed):
                    await self._run(self._leader, *arguments)
                    return
                await asyncio.sleep(POLL_S)

    async def _run(self, member: int, *arguments: str) -> bytes:
        pipe = asyncio.subprocess.PIPE
        process = await asyncio.create_subprocess_exec(
            *self._etcdctl(member), *arguments, stdout=pipe, stderr=pipe, env=launcher.replica_environment()
        )
        out, err = await process.communicate()
        if process.returncode:
            raise ProcessFailed(err, process.returncode)
        return out
