# Each target first says what it will install, installs only what it needs, and is safe to repeat.
#   make setup          .venv with swarmpy, and the system packages for a lab, Docker among them
#   make lint           formatting, lint, types, import layers; needs only .venv
#   make test-quick     lint and the fast tests; needs only .venv, and neither root nor a Docker Engine
#   make test           what CI runs: adds the docs, the kernel, the simulator and a real cluster
#                       PARTS=lint, unit or lab runs one part of it
#   make test-full      the long cases, which CI leaves out; SHARD=1 to SHARD=8 runs one eighth of them
#   make test-campaign  the simulator's long runs
#   make test-engines   the Engine contracts and real-cluster cases on newer Docker Engines; newer CLIs and HAProxy
#   make test-vagrant   `vagrant up` with three virtual machines on libvirt
#   make test-replication  PostgreSQL and Django on replicated volumes, on three nodes with their own kernels
#   make release-check  what a release needs beyond `make test`, the long cases among it; it can resume
#                       STEPS=NAME runs one of its steps, or another named suite
#   make dist           the source archive and the wheel in dist/, once the wheel has run a service (needs root)
#   make docs           the manual as a site in build/site; fails on a broken link or anchor
#   make demo           a real cluster on this machine (needs root)
#   make clean          removes what these made in this folder

SHELL := /bin/bash
BIN := .venv/bin
SETUP = PYTHON="$(PYTHON)" tools/setup.sh
.DEFAULT_GOAL := help
.PHONY: help setup lint test-quick test test-full test-campaign test-engines test-vagrant test-replication release-check dist docs demo clean

# Decides the order of the tests and Python's string hashing.
SEED ?= 1
# One more than there are cores, because many tests wait for a timer or a child process.
WORKERS ?= $(shell echo $$(($$(nproc 2>/dev/null) + 1)))
# A lab waits about half of the time, so two keep two cores busy.
LABS ?= 2
# Without bytecode, each worker would compile all tests again.
unexport PYTHONDONTWRITEBYTECODE
PYTEST = PYTHONHASHSEED=$(SEED) $(BIN)/python -m pytest --randomly-seed=$(SEED) $(TESTFLAGS)
PARALLEL = --numprocesses=$(WORKERS)

# $(call suite,MARKERS): lint, the docs, then the selected tests. Those with real Engines run last and apart, because
# their nodes count as down when they get no CPU. A step that fails does not keep the others from running.
PARTS = lint unit lab
part_lint = $(MAKE) --no-print-directory lint || status=1; $(MAKE) --no-print-directory docs
part_unit = $(PYTEST) $(PARALLEL) -m "not lab$(1)"
part_lab = $(PYTEST) --numprocesses=$(LABS) -m "lab$(1)"
suite_needs = $(if $(filter lint,$(PARTS)),docs) $(if $(filter unit lab,$(PARTS)),test)
suite = status=0; $(foreach part,$(PARTS),$(call part_$(part),$(1)) || status=1;) exit $$status

help:
	@sed -n '1,/^$$/s/^# \{0,1\}//p' Makefile

setup:
	@$(SETUP) $(EXTRAS)

lint:
	@$(SETUP) python
	@$(BIN)/ruff format --check .
	@$(BIN)/ruff check .
	@$(BIN)/mypy
	@$(BIN)/lint-imports

test-quick:
	@$(SETUP) quick
	@$(if $(filter lint,$(PARTS)),$(MAKE) --no-print-directory lint)
	@$(PYTEST) $(PARALLEL) -m "not (root or lab or debian13 or uml or qemu or slow or full or shellcheck or browser or prometheus or ssh)"

test:
	@$(SETUP) $(suite_needs)
	@$(call suite, and not full)

test-full: PARTS = unit lab
test-full: PYTEST += $(SHARD:%=--shard=%)
test-full:
	@$(SETUP) test
	@$(call suite, and full and not campaign and not qemu)

test-campaign:
	@$(SETUP) python
	@$(PYTEST) $(PARALLEL) -m campaign

test-engines:
	@$(SETUP) test
	@PYTHONHASHSEED=$(SEED) $(BIN)/python -m tests.engines --randomly-seed=$(SEED) $(TESTFLAGS)

test-vagrant:
	@$(SETUP) vagrant
	@$(BIN)/python -m tests.vagrant $(TESTFLAGS)

test-replication: CASES = $(wildcard tests/replication/*_cases.py) tests/replication/cases.py
test-replication:
	@$(SETUP) replication
	@SEED=$(SEED) $(BIN)/python -m pytest $(TESTFLAGS) -p no:randomly -x -v $(CASES)

release-check:
	@$(SETUP) replication faults
	@$(BIN)/python -m tests.release_check $(STEPS)

dist:
	@$(SETUP) dist
	@$(BIN)/python -m tests.dist

docs:
	@$(SETUP) docs
	@$(BIN)/python tools/docs_site.py

demo:
	@$(SETUP) lab
	@$(BIN)/python -m swarmpy.lab.demo

clean:
	@rm -rf .venv build dist .cache *.egg-info .mypy_cache .ruff_cache .hypothesis .import_linter_cache .coverage*
	@find . -name __pycache__ -type d -prune -exec rm -rf {} +
