"""A slow disk delays the syncs of any program from outside, and changes nothing else."""

import subprocess
import sys

import pytest

from bft.errors import ConfigurationError
from bft_bench.emulation.disk import SlowDisk, prefix_for


def python_on(disk: SlowDisk, program: str) -> subprocess.Popen[str]:
    return subprocess.Popen([*prefix_for(disk), sys.executable, "-S", "-c", program], stdout=subprocess.PIPE, text=True)


@pytest.mark.parametrize("call", ["fsync", "fdatasync"])
def test_a_child_process_still_has_slow_syncs_after_its_parent_exits(tmp_path, call):
    program = f"""
import os, time
if os.fork() == 0:
    descriptor, began = os.open("{tmp_path}", os.O_RDONLY), time.monotonic()
    os.{call}(descriptor)
    print(time.monotonic() - began)
"""
    disk = SlowDisk.parse("ms=100")
    assert 1000 * float(python_on(disk, program).communicate()[0]) >= disk.delay_ms


def test_a_delayed_sync_is_still_made_and_can_fail():
    program = "import os\ntry: os.fsync(1)\nexcept OSError as error: print(error.strerror)"  # 1 is a pipe
    assert python_on(SlowDisk(1), program).communicate()[0] == "Invalid argument\n"


def test_the_command_keeps_the_process_id():
    process = python_on(SlowDisk(1), "import os; print(os.getpid())")
    assert int(process.communicate()[0]) == process.pid


@pytest.mark.parametrize("text", ["5", "ms=", "ms=-1", "ms=nan", "s=1", "ms=5000"])
def test_an_invalid_slow_disk_specification_is_rejected(text):
    with pytest.raises(ConfigurationError, match="as ms=5"):
        SlowDisk.parse(text)
