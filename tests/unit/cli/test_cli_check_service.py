"""`bft replica check-service` imports a service as a replica would."""

import pytest

from bft.errors import ExitCode
from tests.e2e.shop import SERVICE, ShopCode


@pytest.fixture
def code(tmp_path, monkeypatch) -> ShopCode:
    code = ShopCode(tmp_path / "code")
    monkeypatch.setenv("BFT_RELEASE_PATH", str(code.directory))
    return code


def test_a_service_on_the_release_path_is_imported(bft, code):
    assert bft("replica", "check-service", SERVICE).code == ExitCode.OK


def test_a_missing_library_is_named(bft, code):
    with (code.directory / "shop.py").open("a") as source:
        source.write("\nimport missing_library\n")
    result = bft("replica", "check-service", SERVICE)
    assert result.code == ExitCode.CONFIGURATION
    assert "missing_library" in result.err
