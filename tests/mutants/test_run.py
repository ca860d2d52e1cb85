"""`make mutants` looks in the right place first, and counts no broken code as caught."""

import shutil
from pathlib import Path

import pytest

from tests.mutants import first_failure
from tests.mutants.run import failing_test, stages_for

_BROKEN = """
import pytest

@pytest.mark.parametrize("kind", [NameError, AttributeError, ImportError, SyntaxError])
def test_broken(kind):
    raise kind

def test_wrapped():
    raise RuntimeError from NameError()
"""


@pytest.mark.parametrize(
    ("weakened", "first"),
    [
        ("bft/etcd/watches.py", "tests/unit/etcd/test_etcd_watches.py"),
        ("bft/kv/table.py", "tests/unit/kv/test_key_value.py"),
        ("crypto/bft_crypto/merkle.py", "tests/unit/crypto/test_crypto_merkle.py"),
    ],
)
def test_the_tests_of_the_weakened_package_come_first(weakened, first):
    assert stages_for(weakened)[0][0] == first


@pytest.mark.parametrize(
    ("source", "caught_by"),
    [
        (_BROKEN, None),
        ("import a_missing_module", None),
        ("def (", None),
        (_BROKEN + "def test_claim():\n    assert False", "test_claim"),
    ],
    ids=["in tests", "import", "syntax", "and a failed claim"],
)
def test_broken_code_alone_catches_no_mutant(tmp_path, source, caught_by):
    plugins = tmp_path / "tests/mutants"
    plugins.mkdir(parents=True)
    shutil.copy(Path(first_failure.__file__), plugins)
    (tmp_path / "test_it.py").write_text(source)
    assert failing_test(tmp_path, [["test_it.py"]]) == caught_by
