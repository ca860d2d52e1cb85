"""The command with which a host checks that an installation of bft can load the releases of the service."""

from collections.abc import Sequence
from pathlib import PurePosixPath
from typing import Final

from bft.ops.machines.hosts import CURRENT, USER

SERVICE_LINK: Final = CURRENT.with_name("service.zip")  # this and the next are also in the unit
RELEASES: Final = CURRENT.with_name("releases")

# 0.4 has no command for this check, so the fallback imports its private modules, which can no longer change.
# It loads every release that the replicas keep, unless an override is to follow.
_SCRIPT: Final = """\
venv=$1 service=$2
shift 2
cd /
case "$("$venv/bin/bft" --version)" in
  "bft, version 0.4."*) ;;
  *) exec "$venv/bin/bft" replica check-service "$service" "$@" ;;
esac
load() {
  BFT_RELEASE_PATH=$1 "$venv/bin/python" -Ic 'import sys, bft.node, bft.releases.importer
with bft.releases.importer.loaded(sys.argv[1]): pass' "$service"
}
load "$BFT_RELEASE_PATH"
[ "$1" != --override ] || exit 0
for directory; do
  for kept in "$directory"/data/releases/*.zip; do
    [ ! -e "$kept" ] || load "$kept"
  done
done
"""


def check_command(
    service: str,
    directories: Sequence[PurePosixPath] = (),
    *,
    environment: str = str(CURRENT),
    release: str = str(SERVICE_LINK),
    overriding: bool = False,
) -> list[str]:
    """Return the command, for root, that loads `release` and all that the replicas in `directories` still need."""
    as_replica = ["runuser", f"--user={USER}", "--", "env", f"BFT_RELEASE_PATH={release}:{RELEASES}"]
    options = ["--override"] if overriding else []
    return [*as_replica, "sh", "-ec", _SCRIPT, "sh", environment, service, *options, *map(str, directories)]
