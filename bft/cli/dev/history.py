"""The successful calls and timers of `bft dev`, from which it rebuilds the data for new code."""

from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec.json
from msgspec import Struct

from bft.errors import DataDirectoryError
from bft_crypto import files

HISTORY_FILE: Final = "calls.jsonl"


class Step(Struct, frozen=True):
    """One call, or the timers of one batch, with everything that its context depended on."""

    offset: int  # of the operation before it
    seq: int
    time_ns: int
    now_ns: int
    policy: bytes
    operation: bytes | None = None  # None for timers
    client: bytes = b""
    client_name: str = ""
    cluster: str = ""  # whose sequence number it has


class History:
    """A file with one line of JSON for each step.  It survives `kill -9`, but is not synced.  Raises OSError."""

    def __init__(self, path: Path) -> None:
        self._path: Final = path
        complete = b""
        with suppress(FileNotFoundError), path.open("r+b") as file:
            content = file.read()
            complete = content[: content.rfind(b"\n") + 1]
            file.truncate(len(complete))  # no client has received the result of a step that is only partly written
        try:
            self.steps: Final = msgspec.json.Decoder(Step).decode_lines(complete)
        except msgspec.DecodeError as error:
            raise DataDirectoryError(f"could not read {path}: {error}; move it away to start without data") from error

    def forget_after(self, cluster: str, seq: int) -> None:
        """Remove the steps of later batches, which the replica executes again because it was stopped abruptly."""
        kept = [step for step in self.steps if step.cluster != cluster or step.seq <= seq]
        if len(kept) < len(self.steps):
            files.replace(self._path, msgspec.json.Encoder().encode_lines(kept), mode=0o644)
            self.steps[:] = kept

    def add(self, step: Step) -> None:
        with self._path.open("ab") as file:
            file.write(msgspec.json.encode(step) + b"\n")
        self.steps.append(step)
