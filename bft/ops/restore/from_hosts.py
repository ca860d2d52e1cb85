"""Has a host back up its replica's files, and downloads that backup, the replica's releases or its journal.

The host may lie.  It chooses no file's name, each size is checked against the free space, the backup is verified, and a
release is saved under the digest of its contents.
"""

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, Final, NamedTuple

from bft.errors import EnvironmentFailure, ExitCode
from bft.ops.directory import ClusterDirectory
from bft.ops.free_space import require_space
from bft.ops.machines import ssh
from bft.ops.machines.hosts import AS_USER, BFT, Unit
from bft.ops.machines.service_check import SERVICE_LINK
from bft.releases.kept import keep
from bft.releases.release import find_release
from bft.storage.journal import JOURNAL, segment_name

_TIMEOUT_S: Final = 3600.0
_LINES_MAX: Final = 256  # messages, and headers of files that were not asked for by name
_PIECE_BYTES: Final = 1 << 20
_HEADER: Final = re.compile(r"file of (\d{1,15}) bytes")
# Prints each file after a header, the backup first.  A damaged replica still provides its undamaged part.
_SCRIPT: Final = """\
cd / && scratch=$(mktemp --directory /var/tmp/bft-backup-XXXXXX) || exit
trap 'rm -rf "$scratch"' EXIT
trap exit HUP PIPE TERM
"$1" backup "$2" --out "$scratch/backup" --no-fresh 2>&1
code=$?
[ -e "$scratch/backup" ] || exit $code
for file in "$scratch/backup" "$3" "$2"/data/releases/*.zip; do
  [ ! -e "$file" ] || { echo "file of $(wc -c < "$file") bytes" && cat "$file"; } || exit
done
exit $code
"""
_SEGMENTS_SCRIPT: Final = """\
for file; do
  [ -e "$file" ] || file=/dev/null
  echo "file of $(wc -c < "$file") bytes" && cat "$file" || exit
done
"""


class _Download(NamedTuple):
    files: list[Path]
    exit_code: int
    messages: str


def download_backup(unit: Unit, scratch: Path) -> tuple[list[Path], bool]:
    """Download the unverified backup, then the releases, into the empty `scratch`.

    Returns the files, and whether the replica's data is damaged.  Raises BftError or OSError.
    """
    download = _download(unit, _SCRIPT, [BFT, unit.directory, SERVICE_LINK], scratch)
    if not download.files or download.exit_code not in (ExitCode.OK, ExitCode.DATA_DIRECTORY):
        raise ssh.failure(unit.host, ["bft", "backup", str(unit.directory)], download.exit_code, download.messages)
    return download.files, download.exit_code == ExitCode.DATA_DIRECTORY


def keep_releases(cluster: ClusterDirectory, releases: Sequence[Path]) -> None:
    """Save the downloaded files that are releases of the cluster's service in the member's directory."""
    for file in releases:
        release = find_release(cluster.config.service, file)
        if release is not None and release.digest:
            with suppress(OSError):  # the user may not have write permission, and the backup matters more
                keep(cluster.directory, release)
                keep(cluster.directory, release.unconfined())  # the file does not say which form the replica runs


def download_journal(unit: Unit, wanted: range, interval: int, data: Path) -> None:
    """Save the unverified segments that contain the batches in the empty folder `data`.  A missing one is empty."""
    first_segment = (wanted.start - 1) // interval * interval + 1
    names = [segment_name(first) for first in range(first_segment, wanted.stop, interval)]
    folder = unit.directory / "data" / JOURNAL
    download = _download(unit, _SEGMENTS_SCRIPT, [folder / name for name in names], data)
    if download.exit_code:
        raise ssh.failure(unit.host, ["cat", str(folder)], download.exit_code, download.messages)
    (data / JOURNAL).mkdir()
    for file, name in zip(download.files, names, strict=False):
        file.rename(data / JOURNAL / name)


def _download(unit: Unit, script: str, arguments: Sequence[object], scratch: Path) -> _Download:
    """Run a script as the replica's user, and save the files that it prints."""
    words = [*AS_USER, "sh", "-c", script, "sh", *map(str, arguments)]
    messages: list[str] = []
    with ssh.started(unit.host, words, timeout_s=_TIMEOUT_S) as (process, output):
        files = list(_receive(output, scratch, messages, lines_max=len(arguments) + _LINES_MAX))
        return _Download(files, process.wait(), "\n".join(messages))


def _receive(output: IO[bytes], scratch: Path, messages: list[str], *, lines_max: int) -> Iterator[Path]:
    """Save and yield each file, and append the other lines to `messages`."""
    for number in range(lines_max):
        line = output.readline(_PIECE_BYTES).decode(errors="replace")
        if not line:
            return
        header = _HEADER.fullmatch(line.strip())
        if header is None:
            messages.append(line.strip())
            continue
        left = int(header[1])
        require_space(scratch, left)
        path = scratch / f"{number}.zip"
        path.touch(mode=0o600)
        with path.open("wb") as file:
            while piece := output.read(min(left, _PIECE_BYTES)):
                left -= file.write(piece)
        if left:
            raise EnvironmentFailure("the download ended early; check the connection, and try again")
        yield path
    raise EnvironmentFailure("the host sends too much output; check that machine")
