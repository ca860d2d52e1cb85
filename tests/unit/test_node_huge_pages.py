"""A replica's objects lie so that huge pages can hold them, and get these pages only once it has had work."""

import mmap
import os
import subprocess
import sys

from bft.node import allocator
from bft.node.huge_pages import use_huge_pages

MEASURE = """
import sys
import bft.node
import inspect

modules = [module for name, module in sys.modules.items() if name.startswith("bft.")]
ours = [id(value) for module in modules for value in vars(module).values() if inspect.isfunction(value)]
ranges = [[int(address, 16) for address in line.split()[0].split("-")] for line in open("/proc/self/maps")]
fitting = {page for begin, end in ranges if end - begin < 1 << 30 for page in range(-(-begin >> 21), end >> 21)}
print(sum(address >> 21 in fitting for address in ours) / len(ours))
"""


def test_most_of_a_replicas_code_lies_where_a_whole_huge_page_fits():
    measured = subprocess.run([sys.executable, "-c", MEASURE], capture_output=True, text=True, check=True)
    assert float(measured.stdout) > 0.5  # by chance 0.7 to 0.95, and 0.4 at most without `line_up_arenas`


def test_huge_pages_are_made_at_the_first_truncation_only_however_heavy_the_traffic(monkeypatch):
    calls: list[str] = []
    monkeypatch.setattr(allocator, "use_huge_pages", lambda: calls.append("huge"))
    monkeypatch.setattr(allocator, "return_free_pages", lambda: calls.append("return"))
    memory = allocator.FreeMemory()
    for traffic_bytes in [1 << 30] * 6:
        memory.give_back(traffic_bytes)
    assert calls == ["huge", "return", "return", "return"]


def test_a_mapped_file_whose_name_is_no_text_does_not_stop_the_replica(tmp_path):
    file = tmp_path / os.fsdecode(b"caf\xe9")
    file.write_bytes(b"mapped")
    with file.open("rb") as opened, mmap.mmap(opened.fileno(), 0, access=mmap.ACCESS_READ):
        use_huge_pages()
