"""`python load.py DIR FILE` loads a CSV file without a header, and continues where an earlier run stopped."""

import csv
import sys
import time
from itertools import islice
from pathlib import Path

import msgspec
from catalogue import CHUNK_ROWS, Article, Catalogue

import bft.sync

COLUMNS = ("number", "title", "price")


def article_of(fields: list[str]) -> Article:
    """Convert one row of the file.  Raises ValueError."""
    if len(fields) != len(COLUMNS):
        raise ValueError(f"expected {len(COLUMNS)} columns, got {fields}")
    return msgspec.convert(dict(zip(COLUMNS, fields, strict=True)), Article)


def send(catalogue: type[Catalogue], source: str, start: int, rows: list[Article]) -> None:
    """Repeat the call until it is answered, which is safe because the service ignores a chunk that it has."""
    while True:
        try:
            catalogue.load(source, start, rows)
            return
        except (bft.NoQuorum, bft.Overloaded, bft.ResultLost, bft.SessionLost, bft.Timeout) as error:
            print(f"will retry: {error}", file=sys.stderr)
            time.sleep(1)


def load(catalogue: type[Catalogue], path: Path) -> None:
    """Send one chunk at a time, and exit at the first that is invalid or refused."""
    position = catalogue.position(path.name)
    with path.open(newline="", encoding="utf-8-sig") as file:
        remaining = islice(csv.reader(file), position, None)
        while chunk := list(islice(remaining, CHUNK_ROWS)):
            try:
                send(catalogue, path.name, position, [article_of(fields) for fields in chunk])
            except (ValueError, bft.ApplicationError) as error:
                sys.exit(f"error: rows {position + 1} to {position + len(chunk)} were not loaded: {error}")
            position += len(chunk)
            print(f"{position} rows", flush=True)
    print(f"all {position} rows of {path.name} are loaded")


if __name__ == "__main__":
    with bft.sync.connect(sys.argv[1], identity="loader") as client:
        load(client.service(Catalogue), Path(sys.argv[2]))
