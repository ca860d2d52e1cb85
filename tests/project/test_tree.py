"""The tests' tree mirrors the product's, and its tiers share code only through tests/helpers."""

import re

import pytest

from tests.helpers.repository import ROOT

pytestmark = pytest.mark.essential

TESTS = ROOT / "tests"
# The folders of tests/unit that mirror something outside `bft`.
ELSEWHERE = {"bench": "bench/bft_bench", "crypto": "crypto/bft_crypto", "deploy": "deploy", "examples": "docs/examples"}


def test_a_tier_uses_no_module_of_another_tier():
    """Modules that are named in a string count too."""
    tiers = "|".join([path.name for path in TESTS.iterdir() if path.is_dir()])
    crossings = []
    for file in TESTS.glob("*/**/*.py"):
        own = file.relative_to(TESTS).parts[0]
        used = set(re.findall(rf"\btests\.({tiers})\b", file.read_text()))
        crossings += [f"{file.relative_to(ROOT)} uses tests.{tier}" for tier in used - {own, "helpers"}]
    assert crossings == [], "move the shared module to tests/helpers"


def test_each_folder_of_unit_tests_is_named_after_a_package_or_module():
    strays = []
    for folder in {file.parent for file in TESTS.glob("unit/**/test_*.py")}:
        top, *below = folder.relative_to(TESTS / "unit").parts
        mirrored = ROOT.joinpath(ELSEWHERE.get(top, f"bft/{top}"), *below)
        if not (mirrored.is_dir() or mirrored.with_suffix(".py").is_file()):
            strays.append(folder)
    assert strays == []
