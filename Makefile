# Every target sets itself up: a fresh clone needs only make and Python 3.14 or newer.
# The campaigns and the other targets for maintainers are in tests/campaigns.mk.  `make help` lists all targets.

PYTHON ?= $(or $(shell command -v python$(file < .python-version)),python3)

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
# A lock file is complete, so install it with --no-deps.  pip before 23.3 takes `coverage[toml]` for another package than
# the pinned `coverage`, picks its newest version, and then refuses that because it is not pinned.
INSTALL_WITH_DOTS = $(PY) -m pip --disable-pip-version-check --no-input install --no-deps --require-hashes --requirement $(1) | \
  while read -r word _; do if [ "$$word" = Collecting ]; then printf .; fi; done; echo
INSTALLED := .venv/.installed
READY := .venv/.ready
LOCK := deploy/requirements-dev.lock
UPGRADE := --upgrade
COMPILE := CUSTOM_COMPILE_COMMAND='make lock' pip-compile --quiet $(UPGRADE) --strip-extras --generate-hashes --allow-unsafe \
  --no-emit-index-url --no-emit-trusted-host --no-emit-find-links pyproject.toml
DOCS_BIN := .venv-docs/bin
PYTEST := $(PY) -m pytest -q -n auto --maxprocesses 4 --dist loadfile --no-loadscope-reorder
# A path in ARGS selects all of its tests except the slow ones.  An -m in ARGS comes later, so it takes precedence.
SELECTED := not slow$(if $(filter tests% docs% ./%,$(ARGS)),, and (essential or not (e2e or costly)))

.PHONY: help setup demo test test-all check format docs bench lock clean

FIRST_TARGETS := setup demo test test-all check format docs
HELP = sed -nE 's/^([a-z-]+):.*\#\# (.*)/  \1\t\2/p' $(MAKEFILE_LIST) | expand -t 21

help:
	@echo 'To begin with:'
	@for target in $(FIRST_TARGETS); do $(HELP) | grep "^  $$target "; done
	@printf '\nCampaigns, measurements and maintenance:\n'
	@$(HELP) | grep -v $(foreach target,$(FIRST_TARGETS),-e '^  $(target) ')

setup: $(READY) ## Create .venv with the locked dependencies and the `bft` command

demo: $(INSTALLED) ## Show four replica processes surviving an equivocating primary (under two minutes)
	@$(PY) -m bft_deploy.demo

test: $(READY) ## Run the quick tests, with a real cluster (three minutes); ARGS=tests/sim runs all tests of a folder
	@$(PYTEST) -m '$(SELECTED)' $(ARGS)

test-all: $(READY) ## Also run the costly tests and those of real processes (half an hour on two cores)
	@$(PYTEST) -m 'not slow' $(ARGS)

check: $(READY) ## Check formatting, lint, types and import contracts, and that the mutants still apply to the code
	@$(BIN)/ruff format --check --quiet --output-format=concise . || { echo "run 'make format'"; exit 1; }
	@$(BIN)/ruff check --quiet --output-format=concise .
	@$(PY) -m mypy --no-error-summary
	@$(BIN)/lint-imports tests/project/imports.toml > .venv/lint-imports.log || { cat .venv/lint-imports.log; exit 1; }
	@$(PY) -m pytest -q tests/campaigns/mutants/test_catalogue.py > .venv/mutants.log || { cat .venv/mutants.log; exit 1; }
	@echo 'check: clean'

format: $(READY) ## Format the code and apply the safe lint fixes
	@$(BIN)/ruff check --quiet --fix-only .
	@$(BIN)/ruff format --quiet .

docs: .venv-docs/.deps ## Build the manual as a searchable site in build/docs
	@rm -rf build/docs
	@PYTHONPATH=.:crypto:bench:deploy $(DOCS_BIN)/python -m sphinx --quiet --fail-on-warning docs build/docs
	@echo 'docs: open build/docs/index.html'

bench: $(READY) ## Benchmark bft and etcd on this machine, and print a Markdown table (about 10 minutes); ARGS='--system pbft' skips etcd
	@$(BIN)/bft bench suite $(ARGS)

lock: build/dev.in build/docs.in build/web.in ## Update the lock files to the newest allowed dependencies, with hashes; UPGRADE= keeps the pinned versions (needs pip-tools)
	@$(COMPILE) --output-file=$(LOCK) --extra=bench,dev,etcd,http,postgres,tracing build/dev.in
	@$(COMPILE) --output-file=deploy/requirements.lock --constraint=$(LOCK) --build-deps-for=editable
	@$(COMPILE) --output-file=deploy/requirements-image.lock --constraint=$(LOCK) --build-deps-for=editable --extra=etcd,http,postgres,witness
	@$(COMPILE) --output-file=deploy/requirements-docs.lock --constraint=$(LOCK) build/docs.in
	@$(COMPILE) --output-file=deploy/requirements-web.lock --constraint=$(LOCK) build/web.in

clean: ## Remove .venv, caches and build products
	@rm -rf .venv .venv-docs .venv-web .mypy_cache .pytest_cache .ruff_cache .import_linter_cache .hypothesis build dist
	@find . -name __pycache__ -type d -prune -exec rm -rf {} +

include tests/campaigns.mk

# pip-compile cannot read a dependency group.
build/%.in: pyproject.toml | $(BIN)/pip
	@mkdir -p build
	@$(PY) -c 'import sys, tomllib; print(*tomllib.load(sys.stdin.buffer)["dependency-groups"]["$*"], sep="\n")' < $< > $@

# Created only once, because a different Python would break an existing .venv.  Run `make clean` to choose again.
%/bin/pip:
	@$(PYTHON) -c 'import sys; sys.exit(sys.version_info < (3, 14))' 2> /dev/null || \
	  { echo 'Python 3.14 or newer is required: install it, or specify it with make PYTHON=/path/to/python3.14' >&2; exit 1; }
	@echo 'creating $*'
	@$(PYTHON) -m venv $*

.venv/.deps: deploy/requirements.lock | $(BIN)/pip
	@printf 'installing the dependencies into .venv '
	@$(call INSTALL_WITH_DOTS,$<)
	@touch $@

$(INSTALLED): .venv/.deps pyproject.toml
	@echo 'installing bft'
	@$(PIP) install --no-deps --no-build-isolation --editable .
	@touch $@

$(READY): $(LOCK) | $(INSTALLED)
	@printf 'installing the development tools (once, about a minute) '
	@$(call INSTALL_WITH_DOTS,$<)
	@touch $@

# A separate environment, so that no other target waits for Sphinx.
.venv-docs/.deps: deploy/requirements-docs.lock | $(DOCS_BIN)/pip
	@$(DOCS_BIN)/python -m pip --quiet --disable-pip-version-check --no-input install --no-compile --no-deps --require-hashes --requirement $<
	@touch $@
