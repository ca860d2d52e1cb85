"""If the log's reader stalls, lines are dropped but the process keeps running."""

import json
import os
from collections.abc import Iterator
from typing import BinaryIO

import pytest

from bft.common.net.log_output import BACKLOG_BYTES_MAX, LossyOutput

LINE = b"x" * 999 + b"\n"


@pytest.fixture
def pipe() -> Iterator[tuple[BinaryIO, int]]:
    reader, writer = os.pipe()
    with os.fdopen(reader, "rb") as file:
        yield file, writer
    os.close(writer)


@pytest.mark.parametrize("is_blocking", [True, False])
def test_unread_log_lines_are_dropped_whole_and_counted(pipe, is_blocking):
    reader, writer = pipe
    os.set_blocking(writer, is_blocking)
    output, count = LossyOutput(writer), 4 * BACKLOG_BYTES_MAX // len(LINE)
    for _ in range(count):
        output.write(LINE)
    kept = 0
    while (line := reader.readline()) == LINE:
        kept += 1
    assert 0 < kept == count - json.loads(line)["lines"] < count / 2
    output.drain(60)
    output.write(b"again\n")
    assert reader.readline() == b"again\n"


def test_logging_to_a_full_disk_does_not_raise():
    with open("/dev/full", "wb") as full:  # noqa: PTH123
        output = LossyOutput(full.fileno())
        assert output.write(LINE) == len(LINE)
        output.drain(60)
