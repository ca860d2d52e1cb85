"""The digest of a service's code."""

from bft.config.runtime import code_digest, runtime_of
from bft.service.loader import KEY_VALUE


def test_the_built_in_service_has_no_runtime():
    assert runtime_of(KEY_VALUE) is None


def test_the_digest_covers_every_module_of_a_package_but_not_its_place_and_executes_none(tmp_path, monkeypatch):
    def digest(place: str, helper: str) -> str:
        (tmp_path / place / "never_imported" / "parts").mkdir(parents=True)
        (tmp_path / place / "never_imported" / "parts" / "helper.py").write_text(helper)
        (tmp_path / place / "never_imported" / "__init__.py").write_text("raise SystemExit")
        monkeypatch.syspath_prepend(tmp_path / place)
        return code_digest("never_imported.service:Shop")

    assert digest("here", "a = 1") == digest("there", "a = 1") != digest("changed", "a = 2")


def test_code_that_is_not_on_this_machine_has_no_digest():
    assert code_digest("no_such_module:Shop") == ""
