"""A build hook that turns the README into the package's description, because relative links break on an index."""

import re
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from hatchling.metadata.plugin.interface import MetadataHookInterface

# Code is matched as well, so that a call such as `Topic[Bid](keep=5)` is not mistaken for a link.
_CODE_OR_LINK: Final = re.compile(
    r"(?P<ticks>`+).*?(?P=ticks)|(?P<picture>!?)\[(?P<text>[^\[\]]*)\]\((?P<target>[^)\s]+)\)", re.DOTALL
)


def description(readme: str, repository: str | None, version: str) -> str:
    """Point the relative links and pictures at the version's tag.  Without a repository, keep only their text."""
    revision = "HEAD" if ".dev" in version else f"v{version}"

    def rewrite(match: re.Match[str]) -> str:
        target = match["target"]
        if target is None or urlsplit(target).scheme:
            return match[0]
        if repository is None:
            return match["text"]
        if target.startswith("#"):
            target = f"README.md{target}"
        view = "raw" if match["picture"] else "blob"
        return f"{match['picture']}[{match['text']}]({repository.rstrip('/')}/{view}/{revision}/{target})"

    return _CODE_OR_LINK.sub(rewrite, readme)


class DescriptionHook(MetadataHookInterface):
    """Sets `readme`, using the address in `urls.Repository` of pyproject.toml."""

    def update(self, metadata: dict[str, Any]) -> None:
        readme = Path(self.root, "README.md").read_text(encoding="utf-8")
        repository = metadata.get("urls", {}).get("Repository")
        text = description(readme, repository, metadata["version"])
        metadata["readme"] = {"content-type": "text/markdown", "text": text}
