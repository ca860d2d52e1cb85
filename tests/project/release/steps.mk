# The steps of `make release-check`, which calls this file from the repository's root.  ARGS selects steps.
#
# Each step is a target: a stamp file in a directory that is named after the hash of the product's files.  So make
# repeats only the steps that have not passed yet, and all of them once the product changes.

SHELL := /bin/bash
.SHELLFLAGS := -euo pipefail -c
.NOTPARALLEL:
.PHONY: prepare steps summary

# The short steps and those that need a program come first, so that their failures show early.
ALL := macos spec python coverage sdist kubernetes kubelet hosts witness clients analysts postgres \
  prices fuzz crash upgrade soak dense sim slow mutants attacks overload
CHOSEN := $(or $(ARGS),$(ALL))
ifneq ($(filter-out $(ALL),$(CHOSEN)),)
  $(error no such step: $(filter-out $(ALL),$(CHOSEN)); there are $(ALL))
endif

HERE := tests/project/release
PRODUCT := bft crypto bench deploy docs/examples pyproject.toml pytest.toml mypy.ini Makefile tests/campaigns.mk $(HERE)/steps.mk
STAMPS := build/release-check/$(shell git ls-tree HEAD -- $(PRODUCT) | git hash-object --stdin | cut -c 1-12)
PY := .venv/bin/python

# Other steps run the slow tests of these files, and CI runs test_install.py and `make test-web`.
ELSEWHERE := $(patsubst %,tests/outside/%,clients hosts/test_hosts.py kubernetes sql/test_analysts.py sql/test_server_limits.py) \
  tests/upgrade/test_old_release.py $(patsubst %,tests/e2e/test_%.py,crash gevent install life_cycle soak web witness)

prepare:
	@changes=$$(git status --porcelain); [ -z "$$changes" ] || \
	  { echo 'error: there are uncommitted changes, and each result has to belong to a commit: commit them first' >&2; exit 1; }
	@$(HERE)/install.sh $(CHOSEN) < /dev/null
	@mkdir -p $(STAMPS)

steps: $(CHOSEN:%=$(STAMPS)/%.passed)

summary:
	@printf '\n| step | result | ran on | time | last line |\n|---|---|---|---|---|\n'
	@for step in $(CHOSEN); do \
	  if [ -e $(STAMPS)/$$step.passed ]; then echo "| $$step | ok | $$(< $(STAMPS)/$$step.passed) |"; \
	  elif [ -e $(STAMPS)/$$step.failed ]; then echo "| $$step | **FAILED** | $$(< $(STAMPS)/$$step.failed) |"; \
	  else echo "| $$step | **not run** | | | |"; fi; \
	done
	@printf '\nThe logs and the stamps are in $(STAMPS).\n'
	@for step in $(CHOSEN); do test -e $(STAMPS)/$$step.passed; done

# The number is the step's budget in minutes.  It only ends a step that hangs, so it leaves room for a slow machine.
WITHIN = $(HERE)/step.sh $(basename $@)

$(STAMPS)/macos.passed:
	@$(WITHIN) 10 make check-macos
$(STAMPS)/spec.passed:
	@$(WITHIN) 60 make spec
$(STAMPS)/python.passed:
	@$(WITHIN) 60 make test-other-python ARGS=--cov-report=json:$(STAMPS)/coverage.json
$(STAMPS)/coverage.passed: $(STAMPS)/python.passed
	@$(WITHIN) 1 $(PY) -m tests.project.release.branch_coverage $(STAMPS)/coverage.json
$(STAMPS)/sdist.passed:
	@$(WITHIN) 30 make test-sdist
$(STAMPS)/kubernetes.passed:
	@$(WITHIN) 30 make kubernetes
$(STAMPS)/kubelet.passed:
	@$(WITHIN) 40 make kubelet
$(STAMPS)/hosts.passed:
	@$(WITHIN) 60 make hosts
$(STAMPS)/witness.passed:
	@$(WITHIN) 30 make witness
$(STAMPS)/clients.passed:
	@$(WITHIN) 15 make clients
$(STAMPS)/analysts.passed:
	@$(WITHIN) 15 make analysts
$(STAMPS)/postgres.passed:
	@$(WITHIN) 20 make postgres
$(STAMPS)/prices.passed:
	@$(WITHIN) 30 make prices
$(STAMPS)/fuzz.passed:
	@$(WITHIN) 60 make fuzz BUDGET=900
$(STAMPS)/crash.passed:
	@$(WITHIN) 30 make crash
$(STAMPS)/upgrade.passed:
	@$(WITHIN) 45 make test-upgrade UPGRADE_ROUNDS=1
$(STAMPS)/soak.passed:
	@$(WITHIN) 15 make soak MINUTES=3
$(STAMPS)/dense.passed:
	@$(WITHIN) 120 make sim SEEDS=5000 SIM_ARGS='--kind dense'
$(STAMPS)/sim.passed:
	@$(WITHIN) 100 make sim SEEDS=50 SIM_ARGS='-n 4 -n 5 -n 6 -n 7'
$(STAMPS)/slow.passed:
	@$(WITHIN) 120 $(PY) -m pytest -q -n 2 --dist loadfile -m slow $(addprefix --ignore=,$(ELSEWHERE))
$(STAMPS)/mutants.passed:
	@$(WITHIN) 120 make mutants ARGS='--keep $(STAMPS)/mutants.json'
$(STAMPS)/attacks.passed:
	@$(WITHIN) 45 make attacks ARGS=--short
$(STAMPS)/overload.passed:
	@$(WITHIN) 30 make overload ARGS=--verbose
