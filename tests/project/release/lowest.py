"""Print every direct dependency, pinned to the lowest version that pyproject.toml allows: `make test-lowest`."""

import re
import sys
import tomllib
from pathlib import Path


def pins(pyproject: str) -> list[str]:
    """Leaves out the groups `docs` and `web`, which no test imports.  Raises ValueError if a lower bound is missing."""
    document = tomllib.loads(pyproject)
    project = document["project"]
    extras = [each for listed in project["optional-dependencies"].values() for each in listed]
    tools = document.get("dependency-groups", {}).get("dev", [])
    pinned = set()
    for requirement in (*project["dependencies"], *extras, *tools):
        if not (bound := re.match(r"([\w.\[\]-]+)>=([\w.]+)", requirement)):
            raise ValueError(f"{requirement} has no lower bound")
        pinned.add(f"{bound[1]}=={bound[2]}")
    return sorted(pinned)


if __name__ == "__main__":
    sys.stdout.writelines(f"{pin}\n" for pin in pins(Path("pyproject.toml").read_text()))
