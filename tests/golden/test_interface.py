"""Today's code keeps what each release promised to other programs: commands, fields, names and texts."""

import re
from pathlib import Path

import pytest

from docs import generated
from tests.golden import interface
from tests.golden.files import RELEASES
from tests.golden.json_scenes import VARYING_STATUS, commands_with_a_scene
from tests.golden.promises import report, unrecorded
from tests.golden.python_names import KV_NAMES
from tests.golden.texts import REFUSAL_REASONS
from tests.helpers.commands import all_commands
from tests.helpers.repository import ROOT

MARKS = {
    "json/key-value.txt": [pytest.mark.e2e],
    "json/own-service.txt": [pytest.mark.e2e],
    "json/equivocation.txt": [pytest.mark.e2e],
    interface.BENCHMARKS: [
        pytest.mark.e2e,
        pytest.mark.slow,
        pytest.mark.needs("etcd", "etcdctl"),
        pytest.mark.timeout(900),
    ],
}


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=MARKS.get(name, pytest.mark.essential)) for name in interface.FILES]
)
def test_every_recorded_promise_is_kept(name: str) -> None:
    if text := report(name, interface.FILES[name]()):
        pytest.fail(text, pytrace=False)


def test_every_command_that_prints_json_is_covered_by_a_scenario() -> None:
    with_json = {name for name, command in all_commands() if any("--json" in each.opts for each in command.params)}
    missing = with_json - commands_with_a_scene()
    assert not missing, "run the command in a scene of tests/golden/json_scenes.py, so that its fields get recorded"


def test_no_release_promises_a_key_of_the_status_that_depends_on_timing() -> None:
    inside_a_varying_field = re.compile(rf"bft cluster status .*\.(?:{'|'.join(VARYING_STATUS)})\..*")
    recorded = "".join([path.read_text() for release in RELEASES for path in release.glob("json/*.txt")])
    assert inside_a_varying_field.findall(recorded) == []


def test_every_error_reason_that_the_sdk_matches_is_in_the_stable_interface() -> None:
    sources = [path.read_text() for path in (ROOT / "bft" / "client").rglob("*.py")]
    matched = {name for source in sources for name in re.findall(r"\bRejection\.([A-Z_]+)", source)}
    assert "OVERLOADED" in matched
    assert not matched - {*REFUSAL_REASONS}, "add the reason to REFUSAL_REASONS in tests/golden/texts.py"


def test_the_reference_lists_exactly_the_stable_api_of_bft_kv() -> None:
    page = generated.page("api")
    assert sorted(re.findall(r"(?m)^\.\. \w+:: bft\.kv\.(\w+)(?:\(.*)?$", page)) == sorted(KV_NAMES)


def test_recording_adds_the_missing_files_and_replaces_none(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(interface, "FILES", dict.fromkeys(("old.txt", "new.txt"), lambda: {"bft": ["command"]}))
    (tmp_path / "old.txt").write_text("released")
    interface.record_missing(tmp_path, with_benchmarks=False)
    assert (tmp_path / "old.txt").read_text() == "released"
    assert (tmp_path / "new.txt").read_text().endswith("\nbft = command\n")


def test_a_new_option_is_unrecorded_until_it_has_been_added(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    grown = interface.FILES["commands.txt"]() | {"bft kv put --new": ["flag", "optional"]}
    monkeypatch.setitem(interface.FILES, "commands.txt", lambda: grown)
    monkeypatch.setattr("tests.golden.promises.RELEASES", [*RELEASES, tmp_path])
    assert unrecorded("commands.txt", grown) == ["bft kv put --new"]
    interface.record_additions(tmp_path)
    assert unrecorded("commands.txt", grown) == []
