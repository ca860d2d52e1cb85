"""The state's file is read ahead only while the file fits the memory that the process may use."""

from contextlib import closing

import pytest

from bft.storage import block_file
from bft.storage.block_file import BlockFile
from bft.storage.disk_space import DiskSpace
from bft.storage.memory_limit import memory_limit_bytes

CGROUPS = {
    "version 2": ("0::/a/b", {"a/b/memory.max": "max", "a/memory.max": "1000"}),
    "version 2 in a container": ("0::/", {"memory.max": "1000"}),
    "version 1": ("5:cpu:/x\n4:memory:/a", {"memory/a/memory.limit_in_bytes": "1000"}),
    "version 1 in a container": ("4:memory:/docker/a", {"memory/memory.limit_in_bytes": "1000"}),
}


@pytest.mark.parametrize(("groups", "files"), CGROUPS.values(), ids=CGROUPS)
def test_the_limit_of_a_cgroup_or_of_its_parent_counts(tmp_path, groups, files):
    for name, text in {"proc/self/cgroup": groups, **{f"sys/fs/cgroup/{n}": t for n, t in files.items()}}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text + "\n")
    assert memory_limit_bytes(tmp_path) == 1000


def test_without_cgroups_the_machines_memory_counts(tmp_path):
    assert memory_limit_bytes(tmp_path) >= memory_limit_bytes() > 0


def test_readahead_ends_when_the_file_outgrows_the_memory(tmp_path, monkeypatch):
    monkeypatch.setattr(block_file, "memory_limit_bytes", lambda: block_file._OWN_MEMORY_BYTES + (1 << 20))
    with closing(BlockFile(tmp_path, DiskSpace(tmp_path), sync=False)) as file:
        assert file._env.flags()["readahead"]
        file.put(b"name", bytes(2 << 20))
        file.flush()
        file.reread_part()
        assert not file._env.flags()["readahead"]
        assert file.get(b"name") == bytes(2 << 20)
