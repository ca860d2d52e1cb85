# Every target sets itself up: a fresh clone needs only make and Python 3.11 or newer.

PYTHON ?= python3
SEEDS ?= 200
BUDGET ?= 300
DEPTH ?= 2
ROUNDS ?= 50
MINUTES ?= 30
UPGRADE_ROUNDS ?= 3
OTHER_PYTHON ?= 3.14
OTHER := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/bft/python-$(OTHER_PYTHON)
LOWEST := $(dir $(OTHER))lowest
WITNESS_VERSION := 0.1.0
WITNESS := $(dir $(OTHER))witness-$(WITNESS_VERSION)/bin/aics-witness
KUBERNETES_VERSION := 1.34
KUBERNETES ?= $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/bft/kubernetes-$(KUBERNETES_VERSION)/bin
KUBELET := $(dir $(OTHER))kubelet-$(KUBERNETES_VERSION)/bin

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
.DELETE_ON_ERROR:
MAKEFLAGS += --no-print-directory
# Tests start hundreds of programs.  Each would compile the sources again if the environment forbade byte code files.
export PYTHONDONTWRITEBYTECODE :=

BIN := .venv/bin
PY := $(BIN)/python
PIP := $(PY) -m pip --quiet --disable-pip-version-check --no-input
INSTALL := -m pip --quiet --disable-pip-version-check --no-input install
READY := .venv/.ready
LOCK := deploy/requirements-dev.lock
DOCS_BIN := .venv-docs/bin
PYTEST := $(PY) -m pytest -q -n auto --maxprocesses 4 --dist loadfile --no-loadscope-reorder
# A path in ARGS asks for all its tests but the slow ones.  An -m in ARGS comes later, and wins.
SELECTED := not slow$(if $(filter tests% docs% ./%,$(ARGS)),, and not e2e and not campaign)

.PHONY: help setup demo docs quick test test-install test-pythons test-other-python test-lowest old-release test-upgrade release-check check check-macos format golden sim coverage-sim crash soak kubernetes kubelet attacks prices mutants mutants-sim track-record twins spec witness sumdb bench lock clean

help: ## Show this list
	@echo 'make TARGET, where TARGET is one of'
	@sed -nE 's/^([a-z-]+):.*## (.*)/  \1\t\2/p' $(MAKEFILE_LIST) | expand -t 16

setup: $(READY) ## Make .venv with the locked dependencies and the `bft` command

demo: $(READY) ## Four replica processes survive an equivocating primary (under two minutes)
	@$(PY) -m deploy.demo

quick: $(READY) ## Run the tests of the pure protocol (half a minute)
	@$(PYTEST) -m 'not slow and not campaign' tests/paper tests/datadriven tests/unit/core tests/unit/protocol

test: $(READY) ## Run the tests, with a real cluster and drawn seeds (four minutes); ARGS=tests/sim for a part, ARGS='-m "not slow"' as CI does
	@$(PYTEST) -m '$(SELECTED)' $(ARGS)

docs: .venv-docs/.deps ## Build the manual into a site with search, in build/docs
	@rm -rf build/docs
	@PYTHONPATH=.:crypto:bench $(DOCS_BIN)/python -m sphinx --quiet --fail-on-warning docs build/docs
	@echo 'docs: open build/docs/index.html'

test-install: $(READY) ## Install the wheel into a fresh environment, and run the first commands of docs/start.md there
	@$(PY) -m pytest -q tests/e2e/test_install.py

test-pythons: $(OTHER)/.deps ## Execute the recorded histories under OTHER_PYTHON=3.14: every result and root must be the same (needs micromamba)
	@PYTHONPATH=.:crypto $(OTHER)/bin/python -m tests.golden.executions.compare

test-other-python: $(READY) $(OTHER)-tests/.deps ## Run `make test` under OTHER_PYTHON=3.14, and measure branch coverage into build/coverage.json
	@$(OTHER)-tests/bin/python $(INSTALL) --no-deps --no-build-isolation --editable .
	@mkdir -p build
	@rm -f build/coverage.json
	@COVERAGE_CORE=sysmon COVERAGE_FILE=build/.coverage PYTEST_ADDOPTS='--cov=bft --cov=crypto --cov-branch --cov-report=json:build/coverage.json' \
	  $(MAKE) test PY=$(OTHER)-tests/bin/python

test-lowest: $(READY) $(LOWEST)/.deps ## Run `make test` with each direct dependency at the lowest version that pyproject.toml allows
	@$(LOWEST)/bin/python $(INSTALL) --no-deps --no-build-isolation --editable .
	@$(MAKE) test PY=$(LOWEST)/bin/python

old-release: $(READY) ## Install release 0.1.0 from the repository's history into the cache, for the upgrade test
	@$(PY) -m tests.upgrade.releases

test-upgrade: old-release ## Upgrade real clusters of 0.1.0 under load, with UPGRADE_ROUNDS=3 rollbacks: no call may fail (at most 10 minutes a round)
	@UPGRADE_ROUNDS=$(UPGRADE_ROUNDS) $(PY) -m pytest -q -s tests/e2e/test_old_release.py -m slow

release-check: $(READY) ## Run all that CI leaves out, and print one table; goes on where it stopped; ARGS='mutants spec' for some steps, ARGS=--help
	@exec $(PY) -m tests.release.run $(ARGS)

check: $(READY) ## Formatting, lint, types, import contracts, and that the mutants still fit the code
	@$(BIN)/ruff format --check --quiet --output-format=concise . || { echo "run 'make format'"; exit 1; }
	@$(BIN)/ruff check --quiet --output-format=concise .
	@$(PY) -m mypy --no-error-summary
	@$(BIN)/lint-imports > .venv/lint-imports.log || { cat .venv/lint-imports.log; exit 1; }
	@$(PY) -m pytest -q tests/mutants/test_catalogue.py > .venv/mutants.log || { cat .venv/mutants.log; exit 1; }
	@echo 'check: clean'

check-macos: $(READY) ## Check the types as if on macOS: the SDK and the client commands may use nothing that only Linux has
	@$(PY) -m mypy --no-error-summary --platform darwin --cache-dir .mypy_cache/darwin bft crypto

format: $(READY) ## Format the code and apply the safe lint fixes
	@$(BIN)/ruff check --quiet --fix-only .
	@$(BIN)/ruff format --quiet .

golden: $(READY) ## Record the golden files that this version lacks; ARGS=--overwrite records all again, before the version's release only
	@$(PY) -m tests.golden.record $(ARGS)

sim: $(READY) ## Run SEEDS=200 seeds of the simulator; SIM_ARGS='--kind dense --budget 600' as for bft sim
	@$(BIN)/bft sim --seeds $(SEEDS) $(SIM_ARGS)

coverage-sim: $(OTHER)-tests/.deps ## Run 20,000 dense seeds (50 minutes), and list the branches of the protocol that they never take; ARGS=--help (needs micromamba)
	@COVERAGE_CORE=sysmon PYTHONPATH=.:crypto $(OTHER)-tests/bin/python -m tests.branches.run $(ARGS)

crash: $(READY) ## Kill replica processes at random under load, ROUNDS=50 times: nothing acknowledged may be lost
	@CRASH_ROUNDS=$(ROUNDS) $(PY) -m pytest -q -s tests/e2e/test_crash.py -m slow

soak: $(READY) ## Let one cluster work for MINUTES=30, through faults, frozen connections, changes of members, backups and renewals: no write and no event may be lost
	@SOAK_MINUTES=$(MINUTES) $(PY) -m pytest -q -s tests/e2e/test_soak.py -m slow

kubernetes: $(READY) $(KUBERNETES)/kube-apiserver ## Run a Kubernetes control plane on the etcd gateway, through a killed primary, a lying replica and a killed gateway
	@KUBERNETES_BIN=$(KUBERNETES) $(PY) -m pytest -q -s tests/e2e/test_control_plane.py -m slow

kubelet: $(READY) $(KUBELET)/kubelet ## Follow docs/operating/kubernetes.md under a real kubelet while a client writes (10 minutes; needs root, cgroups v1 and micromamba)
	@KUBELET_BIN=$(KUBELET) $(PY) -m pytest -q -s tests/e2e/test_kubelet.py -m slow

attacks: $(READY) ## Measure a client beside hostile tenants and a faulty replica: all, or ARGS='--short delay ten-large'
	@$(PY) -m tests.attacks.run $(ARGS)

prices: $(READY) ## Search for the request that takes the most CPU time for its charge, for BUDGET=300 seconds; ARGS='--version 1'
	@$(PY) -m tests.prices.run --budget $(BUDGET) $(ARGS)

mutants: $(READY) ## Weaken the protocol in known ways; the tests must catch each; ARGS='--spread 10' for a slice
	@$(PY) -m tests.mutants.run $(ARGS)

twins: $(READY) ## Run one replica twice, with the twins partitioned for DEPTH=2 rounds, in BUDGET=300 ways
	@$(PY) -m bft.sim.run_twins --depth $(DEPTH) --budget $(BUDGET)

spec: $(READY) ## Check the TLA+ specification, and the simulator's runs against it; needs Java and TLA2TOOLS=/path/to/tla2tools.jar
	@$(PY) -m tests.spec.run $(ARGS)

mutants-sim: $(READY) ## Measure how soon the dense runs find past bugs; ARGS='--only quorum --tries 1' for other mutants
	@$(PY) -m tests.mutants.seeds $(ARGS)

track-record: $(READY) ## Put known bugs of other systems into the code; each bug's scenario must fail
	@$(PY) -m tests.mutants.track_record

bench: $(READY) ## Measure this machine beside etcd, as one table in Markdown (about 6 minutes); ARGS='--system pbft' without etcd
	@$(BIN)/bft bench suite $(ARGS)

witness: $(READY) $(WITNESS) ## Have the archives of a real cluster cosigned by aics-witness, which has to refuse a fork (needs micromamba)
	@WITNESS=$(WITNESS) $(PY) -m pytest -q tests/e2e/test_witness.py -m slow

sumdb: ## Verify the archive in ARCHIVE=DIR with Go's x/mod/sumdb (needs Go and golang-golang-x-mod-dev of Debian, or GOPATH)
	@GO111MODULE=off GOPATH=$(or $(GOPATH),/usr/share/gocode) go run tests/sumdb/main.go $(or $(ARCHIVE),$(error name an archive: ARCHIVE=DIR))

lock: $(READY) ## Pin the newest allowed dependencies again, with hashes (needs pip-tools)
	@for extra in "-dev --extra=dev --extra=bench --extra=etcd --extra=http --extra=tracing" " --constraint=$(LOCK)" \
	  "-image --extra=etcd --extra=http --extra=witness --constraint=$(LOCK)" "-docs --extra=docs --constraint=$(LOCK)"; do \
	  CUSTOM_COMPILE_COMMAND='make lock' pip-compile --quiet --upgrade --strip-extras --generate-hashes --allow-unsafe \
	    --build-deps-for=editable --no-emit-index-url --no-emit-trusted-host --no-emit-find-links \
	    $${extra#* } --output-file=deploy/requirements$${extra%% *}.lock pyproject.toml; done

clean: ## Remove .venv, caches and build products
	@rm -rf .venv .venv-docs .mypy_cache .pytest_cache .ruff_cache .import_linter_cache .hypothesis build dist
	@find . -name __pycache__ -type d -prune -exec rm -rf {} +

%/bin/kube-apiserver:
	@command -v micromamba > /dev/null || \
	  { echo 'install micromamba, or name a folder with the programs of Kubernetes: make KUBERNETES=/path/to/bin' >&2; exit 1; }
	@micromamba create --yes --quiet --prefix $* --override-channels --channel conda-forge \
	  kubernetes-server=$(KUBERNETES_VERSION) kubernetes-client=$(KUBERNETES_VERSION)

$(KUBELET)/kubelet:
	@command -v micromamba > /dev/null || { echo 'install micromamba, which fetches Kubernetes and CoreDNS' >&2; exit 1; }
	@micromamba create --yes --quiet --prefix $(KUBELET:/bin=) --override-channels --channel conda-forge coredns \
	  $(foreach part,server node client,kubernetes-$(part)=$(KUBERNETES_VERSION))

$(OTHER)/bin/python:
	@command -v micromamba > /dev/null || { echo 'install micromamba, which fetches the other Python' >&2; exit 1; }
	@micromamba create --yes --quiet --prefix $(OTHER) --override-channels --channel conda-forge python=$(OTHER_PYTHON) pip

$(OTHER)/.deps: deploy/requirements.lock | $(OTHER)/bin/python
	@$(OTHER)/bin/python -m pip --quiet --disable-pip-version-check --no-input install --root-user-action=ignore --no-compile --require-hashes --requirement $<
	@touch $@

$(WITNESS): | $(OTHER)/bin/python
	@$(OTHER)/bin/python -m venv $(@D)/..
	@$(@D)/python $(INSTALL) aics-witness==$(WITNESS_VERSION)

$(OTHER)-tests/.deps: $(LOCK) | $(OTHER)/bin/python
	@$(OTHER)/bin/python -m venv $(@D)
	@$(@D)/bin/python $(INSTALL) --no-compile --require-hashes --requirement $<
	@touch $@

$(LOWEST)/.deps: pyproject.toml | $(BIN)/pip
	@test -e $(@D)/bin/pip || $(PY) -m venv $(@D)
	@$(PY) -m tests.release.lowest > $(@D)/pins.txt
	@$(@D)/bin/python $(INSTALL) --no-compile --requirement $(@D)/pins.txt hatchling editables
	@touch $@

# Made once: another Python on top of an existing .venv would break it.  `make clean` lets you choose again.
$(BIN)/pip $(DOCS_BIN)/pip:
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2> /dev/null || \
	  { echo 'Python 3.11 or newer is needed: install it, or name it with make PYTHON=/path/to/python3.11' >&2; exit 1; }
	@$(PYTHON) -m venv $(@:/bin/pip=)

.venv/.deps: $(LOCK) | $(BIN)/pip
	@echo 'setting up .venv (once, about a minute)'
	@$(PIP) install --require-hashes --requirement $(LOCK)
	@touch $@

$(READY): .venv/.deps pyproject.toml
	@$(PIP) install --no-deps --no-build-isolation --editable .
	@touch $@

# An environment of its own, so that no other target waits for Sphinx.
.venv-docs/.deps: deploy/requirements-docs.lock | $(DOCS_BIN)/pip
	@$(DOCS_BIN)/python -m pip --quiet --disable-pip-version-check --no-input install --no-compile --require-hashes --requirement $<
	@touch $@
