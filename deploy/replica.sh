#!/usr/bin/env bash
# Start one replica on this host in the foreground: replica.sh DIR
# DIR is a replica-N directory of a member.  The script uses the `bft` command of this checkout, or else the one on PATH.
# Set BFT=/path/to/bft to use a different one.  BFT_ variables such as BFT_LISTEN_PEER=0.0.0.0:7100 override settings.
set -euo pipefail

if [[ $# -ne 1 ]]; then
    echo "usage: ${0##*/} REPLICA_DIRECTORY" >&2
    exit 2
fi
if [[ ! -f $1/replica.toml ]]; then
    echo "error: $1/replica.toml: no such file; copy a replica-N directory to this host" >&2
    exit 4
fi

checkout=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
bft=${BFT:-$checkout/.venv/bin/bft}
[[ -x $bft ]] || bft=$(command -v bft) || {
    echo "error: could not find the bft command: run 'make setup' in $checkout, or set BFT=/path/to/bft" >&2
    exit 4
}
exec "$bft" replica run "$1"
