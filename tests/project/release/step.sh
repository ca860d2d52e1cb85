#!/usr/bin/env bash
# step.sh DIRECTORY/STEP MINUTES COMMAND...: run one step of the release check, with its output in STEP.log.
# Write the stamp STEP.passed or STEP.failed, which contains the step's cells of the summary.  Ctrl-C leaves no stamp.
set -euo pipefail
step=$1
minutes=$2
shift 2

if [ -e "$step.failed" ]; then
    echo "error: ${step##*/} has failed on this product: fix the cause, and delete $step.failed to run it again" >&2
    exit 1
fi

unset ARGS MAKEFLAGS MAKELEVEL  # otherwise the command's make would inherit the names of the steps as its ARGS
export REQUIRE_PROGRAMS=1
# Where pytest puts the tests' clusters.  The path is short, because it will contain sockets.
PYTEST_DEBUG_TEMPROOT=$(mktemp -d -t bftXXXXXX)
export PYTEST_DEBUG_TEMPROOT
chmod 711 "$PYTEST_DEBUG_TEMPROOT"  # some tests run programs as other users
commit=$(git rev-parse --short=8 HEAD)

echo "$(date +%T) ${step##*/}: $*"
# SIGINT lets a test stop its cluster.  `timeout` starts a process group, which the terminal's Ctrl-C does not reach.
timeout --verbose --signal INT --kill-after 30 "${minutes}m" "$@" < /dev/null > "$step.log" 2>&1 &
trap 'kill -INT $!; wait; exit 130' INT TERM HUP
code=0
wait $! || code=$?

last_line=$(sed -E '/^(make(\[[0-9]+\])?: |\s*$)/d; s/[|[:space:]]+/ /g' "$step.log" | tail -n 1 | cut -c 1-120)
if [ $code = 124 ]; then last_line="over its budget of $minutes min"; fi
cells="$commit | $((SECONDS / 60)) min $((SECONDS % 60)) s | $last_line"

if [ $code != 0 ]; then
    echo "$cells" > "$step.failed"
    echo "the tests' files are in $PYTEST_DEBUG_TEMPROOT" >> "$step.log"
    cat "$step.log" >> "$step.failures.log"
    echo "error: ${step##*/} failed: see $step.failures.log" >&2
    exit 1
fi
if [ -e "$step.failures.log" ]; then cells+=" (after a failed attempt)"; fi
echo "$cells" > "$step.passed"
rm -rf "$PYTEST_DEBUG_TEMPROOT" || true  # a test may have left another user's files
