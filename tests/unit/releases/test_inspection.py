"""A release is inspected without being imported into this process."""

import os
import re
from contextlib import closing

import pytest

from bft.execution.own_release import encode_declarations
from bft.protocol.contract.loader import ServiceNotFound
from bft.protocol.values.declarations import declarations_of
from bft.releases.importer import LoadedService
from bft.releases.inspection import inspect_release
from bft.releases.release import Release
from bft.releases.search_path import BFT_FOLDER

SERVICE = "stall:Stall"
STALL = """
import enum, os, sys
from typing import Annotated
from bft.service import Context, Service, Table, Topic, operation, since

class Version(enum.IntEnum):
    NEWEST = 20270101

class Stall(Service):
    version = Version.NEWEST
    stock = Table[str, int](retired=9)
    sales = Topic[int](retired=11)
    by_count = stock.index(lambda count: count, since=4, retired=8)

    @operation
    def buy(self, ctx: Context, note: Annotated[str, since(2)] = "") -> None: ...

    @operation(since=5, retired=7)
    def haggle(self, ctx: Context) -> None: ...
"""


def stall(last_line: str = "") -> Release:
    return Release.of_files("stall", {b"": (STALL + last_line).encode()})


def test_the_effects_of_an_import_stay_in_the_child():
    assert inspect_release(SERVICE, stall("os.environ['STALL'] = 'open'")).version == 20270101
    assert "STALL" not in os.environ


def test_an_inspection_has_the_declarations_of_every_version():
    inspection = inspect_release(SERVICE, stall())
    with closing(inspection.load()) as code:
        for version in (*range(1, 13), inspection.version):
            assert inspection.encoded_declarations(version) == encode_declarations(declarations_of(code.cls, version))


def test_the_release_check_runs_only_on_request():
    release = stall("Stall.provable = 1")
    assert not inspect_release(SERVICE, release).defects
    assert inspect_release(SERVICE, release, check=True).defects


def test_a_release_that_exits_on_import_cannot_be_loaded():
    with pytest.raises(ServiceNotFound, match=r"called exit\(0\)"):
        inspect_release(SERVICE, stall("sys.exit(0)"))


@pytest.mark.parametrize("import_another", [LoadedService, inspect_release])
def test_neither_a_process_nor_its_fork_imports_a_second_release(import_another):
    LoadedService(SERVICE, stall()).close()
    with pytest.raises(Exception, match="cannot import a second release"):
        import_another(SERVICE, stall("# a comment"))


def test_only_the_harness_is_exempt_from_importing_one_release():
    exemption = re.compile(r"releases\.importer import .*\bloaded\b")
    assert [path.name for path in BFT_FOLDER.rglob("*.py") if exemption.search(path.read_text())] == ["harness.py"]
