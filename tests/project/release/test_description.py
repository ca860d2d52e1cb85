"""The package's description has no broken link or picture on an index, with or without the repository's address."""

import re
import tomllib

import pytest
from description import description
from hatchling.metadata.core import ProjectMetadata
from hatchling.plugin.manager import PluginManager
from markdown_it import MarkdownIt

from tests.helpers.repository import ROOT

REPOSITORY = "https://example.org/bft"
README = (ROOT / "README.md").read_text()


def built_description(directory, urls: dict[str, str]) -> str:
    """Build in `directory`, because in an unpacked sdist hatchling would reuse the description in PKG-INFO."""
    for name in ("README.md", "deploy"):
        (directory / name).symlink_to(ROOT / name)
    config = tomllib.loads((ROOT / "pyproject.toml").read_text())
    config["project"].update(urls=urls, version="1.2.0")
    return ProjectMetadata(str(directory), PluginManager(), config).core.readme


def targets(markdown: str) -> list[str]:
    return re.findall(r'(?:href|src|srcset)="([^"]*)"', MarkdownIt().enable("table").render(markdown))


def test_without_an_address_the_description_keeps_only_absolute_links(tmp_path):
    assert targets(built_description(tmp_path, {})) == [target for target in targets(README) if "://" in target]


def test_with_an_address_every_link_of_the_readme_becomes_absolute(tmp_path):
    found = targets(built_description(tmp_path, {"Repository": REPOSITORY}))
    assert len(found) == len(targets(README))
    assert [target for target in found if "://" not in target] == []


@pytest.mark.parametrize(
    ("readme", "version", "expected"),
    [
        ("[`a`](a.md#b)", "1.2.0", f"[`a`]({REPOSITORY}/blob/v1.2.0/a.md#b)"),
        ("![a](a.png)", "1.2.0", f"![a]({REPOSITORY}/raw/v1.2.0/a.png)"),
        ("[a](#b)", "1.2.0.dev0", f"[a]({REPOSITORY}/blob/HEAD/README.md#b)"),
    ],
)
def test_a_link_leads_to_the_file_of_the_same_version(readme, version, expected):
    assert description(readme, f"{REPOSITORY}/", version) == expected


def test_without_an_address_links_and_pictures_become_their_text():
    assert description("[a](a.md) and ![b](b.png)", None, "1.2.0") == "a and b"


@pytest.mark.parametrize("text", ["`Topic[Bid](keep=5)`", "```\nTopic[Bid](keep=5)\n```", f"[a]({REPOSITORY})"])
def test_code_and_absolute_links_stay_unchanged(text):
    assert description(text, None, "1.2.0") == text
