"""A new process takes over only from the same version of bft."""

import os

import pytest

from bft.replica.next_process import Invocation


def test_the_handover_of_another_version_is_closed_unread(monkeypatch: pytest.MonkeyPatch) -> None:
    reading, writing = os.pipe2(os.O_NONBLOCK)
    monkeypatch.setenv("_BFT_HANDOVER", f"0.0.1 {writing}")
    assert Invocation().handover is None
    with os.fdopen(reading, "rb") as pipe:
        assert pipe.read() == b""
