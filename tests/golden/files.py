"""Where the golden files are: a folder for each release, with the files that are new or different in that release."""

from pathlib import Path

import bft
from bft_crypto.digests import sha256
from bft_crypto.keys import PrivateKey


def release_order(name: str) -> tuple[int, ...]:
    return tuple(map(int, name.split(".")))


GOLDEN = Path(__file__).parent
PRESENT = GOLDEN / ".".join(bft.__version__.split(".")[:2])
RELEASES = sorted(GOLDEN.glob("[0-9]*"), key=lambda path: release_order(path.name))
RETIRED = [GOLDEN / "0.1", GOLDEN / "0.2"]  # the releases whose versions of execution today's code does not run


def is_released(version: str) -> bool:
    """Whether the version's folder belongs to a release.  0.1.1.dev0 shares its folder with 0.1.0."""
    return ".0.dev" not in version


def formats_in(release: Path) -> dict[str, Path]:
    """The files of the release by the names of their examples."""
    folder = release / "formats"
    return {path.relative_to(folder).as_posix(): path for path in sorted(folder.rglob("*")) if path.is_file()}


def newest(releases: list[Path]) -> dict[str, Path]:
    """For each example, the file of the last release that has one."""
    return {name: path for release in releases for name, path in formats_in(release).items()}


def key_of(label: str) -> PrivateKey:
    """Every private key is derived, so that the repository holds none."""
    return PrivateKey(sha256(f"golden {label}".encode()))
