# The campaigns of the release check.  Its other steps need an idle machine, root or Debian's packages.
name: Campaigns

on:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  campaign:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    strategy:
      fail-fast: false
      matrix:
        step: [dense, sim, fuzz, mutants, crash, soak, upgrade, python, spec]
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the upgrade test installs the previous release from the history
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/run ${{ matrix.step }}
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs-${{ matrix.step }}
          path: build/release-check
