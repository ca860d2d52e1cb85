"""No command permanently leaves a hidden copy of the state behind, regardless of how it ends."""

import signal
import subprocess
import sys
from contextlib import AbstractContextManager
from pathlib import Path

import pytest

from bft.storage.scratch import PREFIX, scratch_directory

# Short waits, because Python handles a signal that comes just before a blocking call only after that call.
_PAUSE = "def pause(*_):\n    print(flush=True)\n    while not select.select([0], [], [], 0.05)[0]: pass\n"
WORK = {
    "blocks": "from bft.storage.block_file import scratch_blocks\nwith scratch_blocks(here): pause()",
    "file": "from bft.storage.backup import write_genesis\nwrite_genesis(here / 'g', map(pause, [0]))",
    "directory": "from bft.ops.founding.provisioning import create_atomically\ncreate_atomically(here / 'd', pause)",
}


def paused(work: str, directory: Path) -> AbstractContextManager[subprocess.Popen[bytes]]:
    """A process in the middle of its work."""
    script = f"import pathlib, select, sys\nhere = pathlib.Path(sys.argv[1])\n{_PAUSE}{WORK[work]}"
    process = subprocess.Popen([sys.executable, "-c", script, directory], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    assert process.stdout is not None
    assert process.stdout.readline()
    assert any(directory.iterdir())
    return process


@pytest.mark.parametrize("work", WORK)
def test_sigterm_removes_the_temporary_files_and_still_ends_the_process(tmp_path, work):
    with paused(work, tmp_path) as process:
        process.terminate()
        assert process.wait() == -signal.SIGTERM
    assert list(tmp_path.iterdir()) == []


def test_scratch_cleanup_removes_the_files_of_dead_processes_only(tmp_path):
    with paused("blocks", tmp_path) as process:
        with scratch_directory(tmp_path):
            assert len(list(tmp_path.iterdir())) == 2
        process.kill()
    with scratch_directory(tmp_path) as own:
        assert list(tmp_path.iterdir()) == [own]


def test_scratch_cleanup_does_not_follow_symlinks(tmp_path):
    (precious := tmp_path / "precious").mkdir()
    (precious / "file").touch()
    (tmp_path / f"{PREFIX}link").symlink_to(precious)
    with scratch_directory(tmp_path):
        assert (precious / "file").exists()
