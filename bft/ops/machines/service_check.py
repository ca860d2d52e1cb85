"""Asks a host which release of the service it has, and whether an installation of bft can load its releases."""

import re
from collections.abc import Sequence
from pathlib import PurePosixPath
from typing import Final

from bft.ops.machines import ssh
from bft.ops.machines.hosts import AS_USER, BFT, CURRENT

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
    """Return the command that loads `release` and all that the replicas in `directories` still need."""
    as_replica = [*AS_USER, "env", f"BFT_RELEASE_PATH={release}:{RELEASES}"]
    options = ["--override"] if overriding else []
    return [*as_replica, "sh", "-ec", _SCRIPT, "sh", environment, service, *options, *map(str, directories)]


def selected_release(host: str, service: str) -> str:
    """Return the digest of the release with which the host's replicas start.  Raises EnvironmentFailure."""
    output = ssh.run(host, [*AS_USER, BFT, "release", service, "--from", str(SERVICE_LINK)])
    return "".join(re.findall(r"^digest ([0-9a-f]{40})$", output, re.MULTILINE)[-1:])
