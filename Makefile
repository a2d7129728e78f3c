.DEFAULT_GOAL := help
SHELL := /bin/bash
# Prefer the distribution's Python if it is new enough. Other builds on the PATH are often
# unoptimized and about 20% slower.
ifndef PYTHON
PYTHON := $(shell /usr/bin/python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null && echo /usr/bin/python3 || echo python3)
endif
VENV := .venv
BIN := $(VENV)/bin
RUN_STAMP := $(VENV)/.ready
DEV_STAMP := $(VENV)/.ready-dev
# Settings for `make up` and `make install`. Only the command line sets them, not the environment.
DATA :=
OBJECT_PORT :=
API_PORT :=
DATA_OPTION = $(if $(DATA),--data "$(DATA)")
PORT_OPTIONS = $(if $(OBJECT_PORT),--object-port "$(OBJECT_PORT)") $(if $(API_PORT),--api-port "$(API_PORT)")
# The processes of `make test`. Many tests wait for daemons, so two would leave a core idle often.
WORKERS := 4
# Settings for `make long`.
FAILED :=
AGAIN :=
JOBS := 2
SUITE_OPTIONS = --jobs $(JOBS) $(if $(FAILED),--mode failed) $(if $(AGAIN),--mode again)
# Cache bytecode: daemons and commands start hundreds of times, and would recompile every time.
unexport PYTHONDONTWRITEBYTECODE
# After `sudo make`, return the virtual environment to the clone's owner, who then needs no sudo.
HAND_OVER = [ -O . ] || [ "$$(id -u)" != 0 ] || chown -hR --reference=. $(VENV)

.PHONY: help setup dev guests install uninstall wheels packages up test smoke long stale results fmt lint types imports tidy quick sim coverage databases api system bench pictures gallery docs clean

help: ## List the targets
	@awk -F':.*## ' '/^[a-z]+:.*## / {printf "  make %-10s %s\n", $$1, $$2}' $(MAKEFILE_LIST)
	@echo "Suites of long tests:" && "$(PYTHON)" -B -m tests.suites.table

setup: $(RUN_STAMP) guests ## Install Debian packages and create .venv

$(RUN_STAMP): requirements/runtime.txt pyproject.toml setup.sh
	@./setup.sh "$(PYTHON)" "$(VENV)" requirements/runtime.txt
	@touch $(RUN_STAMP)
	@$(HAND_OVER)

dev: $(DEV_STAMP) guests ## Run setup and install the test and lint tools

$(DEV_STAMP): requirements/dev.txt pyproject.toml setup.sh
	@./setup.sh "$(PYTHON)" "$(VENV)" requirements/dev.txt
	@touch $(RUN_STAMP) $(DEV_STAMP)
	@$(HAND_OVER)

# Runs every time, because an earlier attempt may have failed without network access or root.
guests: $(RUN_STAMP)
	@$(BIN)/python -m ringstack.machine.compute_prerequisites

install: setup ## Install the command for all users and a systemd service (requires root)
	@$(BIN)/python -m ringstack.cli.cloud.systemd $(DATA_OPTION)

uninstall: $(RUN_STAMP) ## Reverse `make install`; keeps the cloud's data (requires root)
	@$(BIN)/python -m ringstack.cli.cloud.systemd --uninstall

wheels: ## Build the wheels of Ringstack and of its pytest plugin in build/wheels
	@deploy/build_wheels.sh "$(PYTHON)"

packages: ## Build the Debian package and the OCI image in build/packages; accepts ARCHITECTURE=arm64
	@deploy/debian/build.sh
	@deploy/image/build.sh

up: setup ## Start a cloud and run the demo; accepts DATA=DIR OBJECT_PORT=N API_PORT=N
	@$(BIN)/ringstack demo --stay $(DATA_OPTION) $(PORT_OPTIONS)

test: dev ## Run the format, lint, type and import checks, then the tests
	@$(MAKE) --no-print-directory lint types imports
	@$(BIN)/python -m pytest -n $(WORKERS) --no-loadscope-reorder -q --durations=25

smoke: dev ## Take a cloud with every service through upgrade, failover and restore (requires root)
	@mkdir -p build; trap '$(HAND_OVER) build' EXIT; \
		$(BIN)/python -m pytest -q -m long -o faulthandler_timeout=0 tests/lifecycle/test_package.py

fmt: $(DEV_STAMP) ## Format the code
	@$(BIN)/ruff format . && $(BIN)/ruff check --fix .

lint: $(DEV_STAMP) ## Check format and style
	@$(BIN)/ruff check . && $(BIN)/ruff format --check .

types: $(DEV_STAMP) ## Check types (mypy strict)
	@$(BIN)/mypy -n 2 && $(BIN)/mypy examples

imports: $(DEV_STAMP) ## Check the direction of imports
	@$(BIN)/lint-imports

tidy: $(DEV_STAMP) ## List the ten longest files and functions
	@$(BIN)/python -m tests.tidy.sizes

long: dev ## Run or resume all suites (hours); accepts FAILED=1, AGAIN=1 and JOBS=N
	@exec $(BIN)/python -m tests.suites run $(SUITE_OPTIONS)

long-%: dev
	@exec $(BIN)/python -m tests.suites run $* $(SUITE_OPTIONS)

stale: $(DEV_STAMP) ## List the suites that have not passed on the current code
	@$(BIN)/python -m tests.suites stale

results: $(DEV_STAMP) ## Regenerate docs/reference/test-results.md from tests/results
	@$(BIN)/python -m tests.suites page

quick: $(DEV_STAMP) ## Run the tests that start no daemons (under two minutes)
	@$(BIN)/python -m pytest -n 2 -q tests/tidy tests/unit tests/property tests/contract

sim: $(RUN_STAMP) ## Run the deterministic simulation: make sim N=500, or SEED=7
	@$(BIN)/ringstack sim $(if $(SEED),--seed $(SEED),--seeds $(or $(N),200))

coverage: $(DEV_STAMP) ## List the storage code that no simulation or fault test executes
	@$(BIN)/python -m tests.sim.recovery_coverage $(ADD)

databases: $(DEV_STAMP) ## Run the unit tests on SQLite and on PostgreSQL
	@RINGSTACK_ALL_DATABASES=1 $(BIN)/python -m pytest -n 2 -q tests/unit

api: dev ## Run the API tests: real clients against a running cloud
	@$(BIN)/python -m pytest -q tests/api

system: dev ## Run the system tests: real processes with fault injection
	@$(BIN)/python -m pytest -q tests/system

bench: $(RUN_STAMP) ## Run the object storage benchmark
	@$(BIN)/ringstack bench object

pictures: dev ## Regenerate the screenshots in docs/guides/console.md
	@$(BIN)/python -m tests.dashboard.pictures

gallery: dev ## Save screenshots of every console page in build/gallery
	@$(BIN)/python -m tests.dashboard.gallery

docs: ## Build the documentation site in build/docs; a broken link fails the build
	@test -x $(VENV)/docs/bin/mkdocs || { "$(PYTHON)" -m venv $(VENV)/docs && \
		$(VENV)/docs/bin/pip --disable-pip-version-check -q install -r requirements/docs.txt; }
	@$(VENV)/docs/bin/mkdocs build

clean: ## Remove the virtual environment and caches
	@rm -rf $(VENV) .mypy_cache .ruff_cache .pytest_cache .hypothesis
