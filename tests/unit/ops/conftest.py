import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.helpers.execution.journaled import PAYMENTS, Patch


@pytest.fixture
def patched(tmp_path: Path, monkeypatch) -> Iterator[Patch]:
    """Installs the manual's ledger with a text replaced, and returns the service's name."""
    monkeypatch.syspath_prepend(tmp_path)

    def patch(old: str = "", new: str = "") -> str:
        source = (PAYMENTS / "ledger.py").read_text()
        assert old in source
        (tmp_path / f"{(module := f'ledger_{abs(hash((old, new)))}')}.py").write_text(source.replace(old, new))
        sys.path_importer_cache.pop(str(tmp_path), None)
        return f"{module}:Ledger"

    yield patch
    for name in [name for name in sys.modules if name.startswith("ledger_")]:
        del sys.modules[name]
