"""Under another Python a replica starts only if the replay gives what the replica had at a planned stop."""

import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from structlog.testing import capture_logs

from bft.errors import ForeignDataError
from bft.node.runtime import Runtime, RuntimeRecord, code_digest, runtime_of
from bft.service.loader import KEY_VALUE

OLD = Runtime("CPython 3.11.7", "code")
NEW = Runtime("CPython 3.14.0", "code")


def record(data: Path, runtime: Runtime, digest: bytes = b"same", *, repairing: bool = False) -> RuntimeRecord:
    core: Any = SimpleNamespace(execution_digest=lambda: digest, repairing=repairing)
    return RuntimeRecord(data, runtime, core)


def test_after_a_planned_stop_another_python_may_start_if_the_replay_gives_the_same(tmp_path):
    record(tmp_path, OLD).note_planned_stop()
    record(tmp_path, NEW).check_replay()
    with pytest.raises(ForeignDataError, match=r"under CPython 3\.14\.0 gives another state than CPython 3\.11\.7"):
        record(tmp_path, NEW, b"other").check_replay()


def test_after_a_crash_only_the_same_python_may_start(tmp_path):
    record(tmp_path, OLD).note_planned_stop()
    record(tmp_path, OLD).note_start()
    record(tmp_path, OLD).check_replay()
    with pytest.raises(ForeignDataError, match=r"no planned stop.*start the replica with CPython 3\.11\.7"):
        record(tmp_path, NEW).check_replay()


def test_a_state_under_repair_is_no_standard_for_another_python(tmp_path):
    record(tmp_path, OLD).note_start()
    record(tmp_path, OLD, repairing=True).note_planned_stop()
    with pytest.raises(ForeignDataError):
        record(tmp_path, NEW).check_replay()


def test_without_the_record_any_python_may_start(tmp_path):
    record(tmp_path, NEW).check_replay()


def test_new_code_that_changes_old_results_starts_with_a_warning(tmp_path):
    record(tmp_path, OLD).note_planned_stop()
    with capture_logs() as logs:
        record(tmp_path, OLD._replace(code="harmless")).check_replay()
        record(tmp_path, OLD._replace(code="corrected"), b"other").check_replay()
    assert [entry["now"] for entry in logs] == ["corrected"]


def test_the_built_in_service_has_no_runtime():
    assert runtime_of(KEY_VALUE) is None


def test_the_digest_covers_every_module_of_a_package_but_not_its_place(tmp_path, monkeypatch):
    def digest(place: str, helper: str) -> str:
        (tmp_path / place / "parts").mkdir(parents=True)
        (tmp_path / place / "parts" / "helper.py").write_text(helper)
        monkeypatch.setitem(sys.modules, "shop", SimpleNamespace(__path__=[str(tmp_path / place)]))
        return code_digest("shop.service:Shop")

    assert digest("here", "a = 1") == digest("there", "a = 1") != digest("changed", "a = 2")
