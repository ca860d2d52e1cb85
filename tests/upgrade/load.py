"""The SDKs and gateways of both releases as running processes, and the checks of what they recorded."""

import json
import os
import socket
import subprocess
from collections import Counter
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from bft.ops.free_addresses import free_base_port
from bft.ops.machines import launcher
from bft.sim.linearizability.checks import check
from bft.sim.linearizability.history import GetAction, PutAction, RecordedCall
from tests.helpers.processes.cluster import wait_until
from tests.helpers.processes.old_releases import Release
from tests.upgrade.workloads import Workload

Record = dict[str, Any]  # a line that programs/clients.py wrote

PROGRAMS: Final = Path(__file__).resolve().with_name("programs")  # both releases run these
_STOP_MAX_S: Final = 150


class Load:
    """Each release runs a gateway and programs/clients.py.  A client is named as in `0.6.0/sdk` or `0.6.0/gateway`."""

    def __init__(self, workload: Workload, folder: Path, pause_s: float) -> None:
        self.sdks: list[str] = []
        self.clients: list[str] = []  # the SDKs and the gateways
        self._workload = workload
        self._folder = folder
        self._pause_s = pause_s
        self._logs: dict[subprocess.Popen[bytes], Path] = {}  # of every process
        self._callers: list[subprocess.Popen[bytes]] = []
        self._bytes_read: dict[Path, int] = {}  # of each file of records
        self._records: list[Record] = []

    def start(self, release: Release, cluster: Path) -> None:
        port = free_base_port(1, kinds=1)
        gateway = (release.script, self._workload.gateway, cluster, "--listen", f"127.0.0.1:{port}")
        self._start(release, "gateway", *gateway)
        wait_until(lambda: self._is_listening(port))

        path = self._folder / f"records-{release.version}.jsonl"
        path.touch()
        self._bytes_read[path] = 0
        arguments = (self._workload.name, cluster, str(port), release.version, str(self._pause_s), path)
        self._callers.append(self._start(release, "clients", PROGRAMS / "clients.py", *arguments))
        self.sdks.append(f"{release.version}/sdk")
        self.clients += [f"{release.version}/sdk", f"{release.version}/gateway"]

    def hurry(self) -> None:
        """End the clients' current pause, because the test is waiting for their calls."""
        for process in self._callers:
            assert process.stdin is not None
            with suppress(BrokenPipeError):  # `assert_running` reports why
                os.write(process.stdin.fileno(), b"\n")

    def finish(self) -> None:
        """Let the clients complete their calls and exit."""
        for process in self._callers:
            process.communicate(timeout=_STOP_MAX_S)  # closes the input
            assert process.returncode == 0, self._failure(process)

    def close(self) -> None:
        """Kill every process that still runs."""
        for process in self._logs:
            with process:  # closes the input, and waits
                process.kill()

    def assert_running(self) -> None:
        """The clients exit when a call fails."""
        for process in self._logs:
            assert process.poll() is None, self._failure(process)

    def records(self, kind: str, *, since_ns: int = 0) -> list[Record]:
        """The records of the calls that began after `since_ns`, in each client's order."""
        for path, offset in self._bytes_read.items():
            with path.open("rb") as file:
                file.seek(offset)
                lines = [line for line in file if line.endswith(b"\n")]
            self._bytes_read[path] += sum(map(len, lines))
            self._records += map(json.loads, lines)
        return [record for record in self._records if record["kind"] == kind and record["invoked_ns"] > since_ns]

    def has_every_client_worked(self, since_ns: int) -> bool:
        """Whether each client has made all its kinds of calls: all of them lie between two of its writes."""
        writes = Counter(record["client"] for record in self.records("put", since_ns=since_ns))
        return all(writes[client] >= 2 for client in self.clients)

    def has_every_sdk_read_fast(self, since_ns: int) -> bool:
        readers = {record["client"] for record in self.records("get", since_ns=since_ns) if record["is_fast"]}
        return readers.issuperset(self.sdks)

    def events_of(self, sdk: str) -> list[str]:
        return [record["text"] for record in self.records("event") if record["client"] == sdk]

    def expected_events(self) -> set[str]:
        """The events of the writes that have returned so far."""
        return {f"{event} {record['value']}" for record in self.records("put") for event in self._workload.events}

    # --- checks

    def assert_linearizable(self) -> None:
        verdict = check(map(_recorded_call, self.records("put") + self.records("get")))
        assert verdict, str(verdict)

    def assert_events_agree(self) -> None:
        """No subscriber got an event twice, and all got the events in the same order."""
        streams = [self.events_of(sdk) for sdk in self.sdks]
        longest = max(streams, key=len)
        assert len(set(longest)) == len(longest)
        for stream in streams:
            assert stream == longest[: len(stream)]

    def assert_refusals(self) -> None:
        """Every refusal has occurred, with its code and any promised text, whichever release replied or asked."""
        records = self.records("refusal")
        assert {record["cause"] for record in records} == self._workload.refusals.keys()
        for record in records:
            expected = self._workload.refusals[record["cause"]]
            assert record["code"] == expected.code, record
            assert expected.text in (None, record["message"]), record
            assert not record["message"].startswith("bft:"), record  # a sentence, not the refusal's name and fields

    # --- processes

    def _start(self, release: Release, role: str, *arguments: str | Path) -> subprocess.Popen[bytes]:
        log = self._folder / f"{role}-{release.version}.log"
        process = release.start(*arguments, log=log)
        self._logs[process] = log
        return process

    def _is_listening(self, port: int) -> bool:
        self.assert_running()
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    def _failure(self, process: subprocess.Popen[bytes]) -> str:
        log = self._logs[process]
        return "\n".join([f"the process of {log} ended with {process.returncode}", *launcher.tail(log, 40)])


def _recorded_call(record: Record) -> RecordedCall:
    key = record["key"].encode()
    value = None if record["value"] is None else record["value"].encode()
    times = record["invoked_ns"], record["returned_ns"]
    if record["kind"] == "get":
        return RecordedCall(record["client"], GetAction(key), *times, result=value)
    assert value is not None
    return RecordedCall(record["client"], PutAction(key, value), *times)
