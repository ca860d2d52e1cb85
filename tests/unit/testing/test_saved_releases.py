"""The tools for tests switch from a saved release to new code that never looks at `ctx.version`."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from bft.releases.importer import loaded
from bft.releases.release import Release
from bft.testing import DeclarationsDiffer, ServiceHarness, check_declarations, check_determinism, determinism

OLD = """
from datetime import date
from typing import Annotated
from bft.service import *
FEE = 1
class Trip(Record):
    day: date | None = None
    # more
class Toll(Service):
    version = 1
    sums = Table[str, int]()
    @operation
    def pay(self, ctx: Context, trip: Trip | None = None) -> int:
        from toll import FEE
        self.sums.put(ctx, "all", self.sums.get(ctx, "all", 0) + FEE)
        return self.sums.require(ctx, "all")
    @operation
    def expect(self, ctx: Context, total: int) -> None:
        assert self.sums.get(ctx, "all") == total
    @operation
    def pay_later(self, ctx: Context) -> None:
        self.collect.schedule(ctx, ctx.time_ns + 10**9)
    @timer
    def collect(self, ctx: Context) -> None:
        self.pay(ctx)
"""
NEW = OLD.replace("FEE = 1", "FEE = 100; Lane = Annotated[int, since(3)]").replace("# more", "lane: Lane = 0")


def save(source: str) -> None:
    Path("old.zip").write_bytes(Release.of_files("toll", {b"": source.encode()}).as_zip())


@pytest.fixture
def toll(tmp_path, monkeypatch) -> Iterator[Any]:
    monkeypatch.chdir(tmp_path)
    save(OLD)
    Path("toll.py").write_text(NEW.replace("version = 1", "version = 3"))
    with loaded("toll:Toll", Release.of_files("toll", {b"": Path("toll.py").read_bytes()})) as code:
        monkeypatch.syspath_prepend(tmp_path)
        yield code.cls


def test_the_old_code_runs_until_the_switch_and_the_new_code_inherits_its_rows_and_timers(toll):
    harness = ServiceHarness(toll())
    client = harness.service(toll)
    with harness.running("old.zip") as old:
        assert (client.pay(), harness.version) == (1, 1)
        client.pay_later()
    harness.wait(2)
    assert (client.pay(), harness.version) == (201, 3)
    assert harness.service(old).pay() == 301


def test_the_new_class_encodes_its_own_types_while_the_old_release_is_imported(toll):
    with ServiceHarness(toll()).running("old.zip"):
        assert b'"lane":2' in toll.pay.encode({"lane": 2})


def test_a_failing_block_does_not_leave_the_old_code_imported(toll):
    harness = ServiceHarness(toll())
    with pytest.raises(KeyError), harness.running("old.zip"):
        raise KeyError
    assert harness.service(toll).pay() == 100


REGISTER_ONCE = "import sys; assert not hasattr(sys, 'toll'); sys.toll = True"


def test_declarations_are_read_in_a_process_without_the_effects_of_the_new_code(toll, monkeypatch):
    save(OLD + REGISTER_ONCE)
    monkeypatch.setattr("sys.toll", True, raising=False)
    check_declarations(toll, "old.zip")


def test_the_determinism_check_imports_each_release_in_its_own_process(toll, monkeypatch):
    monkeypatch.setattr(determinism, "CONDITIONS", determinism.CONDITIONS[:1])
    save(OLD + REGISTER_ONCE)
    Path("toll.py").write_text(Path("toll.py").read_text() + REGISTER_ONCE)
    check_determinism(toll, [toll.expect.encode(1)], earlier={"old.zip": [toll.pay.encode()]})


def test_a_switch_that_a_cluster_would_refuse_is_refused(toll):
    save(OLD.replace("day:", "when:"))
    with pytest.raises(DeclarationsDiffer, match="when"), ServiceHarness(toll()).running("old.zip"):
        pass


def test_the_check_of_determinism_executes_earlier_operations_with_the_saved_release(toll, monkeypatch):
    monkeypatch.setattr(determinism, "CONDITIONS", determinism.CONDITIONS[:1])
    check_determinism(toll, [toll.pay.encode(), toll.expect.encode(101)], earlier={"old.zip": [toll.pay.encode()]})
