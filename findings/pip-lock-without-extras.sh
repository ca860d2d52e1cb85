#!/usr/bin/env bash
# Under an older pip, a lock file with hashes works until one of its packages has a new release.
#
# `pip-compile --strip-extras` pins `coverage`, although pytest-cov requires `coverage[toml]`.  pip 23.0.1, which Debian 12 puts
# into every virtual environment, takes these for two packages.  It picks the newest `coverage[toml]`, and then refuses it because
# it is not pinned.  While the pin is the newest version nothing shows, so a clone that installed yesterday fails today.
#
# Seen on 2027-01-05 with Python 3.11, pytest-cov 7.1.0, coverage 7.18.1 in the lock and 7.19.0 available:
#     pip 23.0.1 and 23.2.1: "In --require-hashes mode, all requirements must have their versions pinned with =="
#     pip 23.3: installed        pip 23.0.1 with --no-deps: installed        pip 23.0.1 without 7.19.0: installed
# Way out: `--no-deps`, because a lock file is complete.
set -euo pipefail
cd "$(mktemp -d)"
trap 'rm -rf "$PWD"' EXIT

python3 -m venv .venv
pip() { .venv/bin/python -m pip --quiet --disable-pip-version-check "$@"; }

pip download --dest locked pytest-cov==7.1.0 coverage==7.18.1 pytest==9.2.0
pip download --dest newer --no-deps coverage==7.19.0
for wheel in locked/*.whl; do
    IFS=- read -r name version _ <<< "${wheel#locked/}"
    echo "$name==$version --hash=sha256:$(sha256sum "$wheel" | cut -d ' ' -f 1)"
done > requirements.lock

outcome() { # OPTION...: what pip makes of the lock file
    if pip install --dry-run --no-index --find-links locked --require-hashes --requirement requirements.lock "$@" 2> errors; then
        echo installed
    elif grep -q 'must have their versions pinned' errors; then
        echo unpinned
    else
        cat errors
    fi
}

status=0
while read -r version expected options; do
    pip install "pip==$version"
    # shellcheck disable=SC2086  # several options
    seen=$(outcome $options)
    echo "pip $version $options: $seen (seen before: $expected)"
    [ "$seen" = "$expected" ] || status=1
done << 'CASES'
23.0.1 installed
23.0.1 unpinned --find-links=newer
23.0.1 installed --find-links=newer --no-deps
23.2.1 unpinned --find-links=newer
23.3 installed --find-links=newer
CASES
exit $status
