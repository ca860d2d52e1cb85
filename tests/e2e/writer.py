"""A member's client that keeps writing while a test operates the cluster."""

import contextlib
import itertools
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import bft


@contextlib.contextmanager
def writing(directory: Path) -> Iterator[None]:
    """A client of the member writes and reads until the block ends; a failed call fails the test."""
    key, done = f"{directory.name}/count".encode(), threading.Event()

    def write() -> int:
        with bft.sync.connect(directory) as client:
            for count in itertools.count(1):
                client.put(key, b"%d" % count)
                entry = client.get(key)
                assert entry is not None
                assert (entry.value, entry.version) == (b"%d" % count, count)
                if done.wait(0.2):
                    break
        return count

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            done.set()
        assert writer.result() > 1
