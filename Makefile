# Every target creates .venv if there is none. Plain `make` lists the targets.
.DEFAULT_GOAL := help
.PHONY: help up down partition test lint slow frameworks coverage platforms release soak chaos orders bench scale protos docs clean
.PHONY: lint-rules lint-format lint-types lint-imports slow-parallel slow-serial slow-chaos slow-frameworks slow-tests slow-exclusive
.PHONY: chaos-scenarios chaos-long

BIN := .venv/bin
# The linters skip the top directory, where readers save the examples of the tutorial.
SOURCES := benchmarks chaos client console docs kvraft scripts tests conftest.py
# A target with several checks gives each a target of its own, so that a failed check does not hide the others.
RUN_ALL := --no-print-directory --keep-going
unexport PYTHONDONTWRITEBYTECODE  # thousands of processes start, and would compile everything again

help: ## list the targets
	@grep -hE '^[a-z]+:.*## ' Makefile | sed 's/:.*## /\t/' | expand -t 12

up: ## start a local three-node cluster and demonstrate a compare-and-set
	@scripts/bootstrap.sh chaos
	@$(BIN)/kvraft cluster start
	@scripts/walkthrough.sh

down: ## stop the local cluster; its data stays in .kvraft/
	@scripts/bootstrap.sh server,cli
	@$(BIN)/kvraft cluster stop

partition: ## partition a temporary cluster, and check that there is no split brain (under a minute)
	@scripts/bootstrap.sh chaos
	@$(BIN)/kvraft chaos run --faults partition

# Each part has its own pytest process. With xdist, every worker would collect all the tests, which
# takes half a minute in a new clone. The parts should take about equally long.
NODES := tests/manual chaos
# The client's tests mostly wait, so they take two parts.
CLIENT_1 := tests/client/_async
CLIENT_2 := tests/client --ignore $(CLIENT_1)
SERVER := tests/api tests/frontends tests/cli
SIMULATOR := tests/simulation tests/consensus tests/core
REST := tests $(addprefix --ignore ,$(NODES) tests/client $(SERVER) $(SIMULATOR))
test: ## run the linters, the fast tests of every layer and the README's examples (2 minutes)
	@scripts/bootstrap.sh dev
	@exec $(BIN)/python scripts/run_tests.py nodes="--tier test $(NODES)" \
		client-1="--tier test $(CLIENT_1)" client-2="--tier test $(CLIENT_2)" \
		server="--tier test $(SERVER)" simulator="--tier test $(SIMULATOR)" rest="--tier test $(REST)"

lint: ## run ruff, mypy and the import contracts
	@scripts/bootstrap.sh dev
	@$(MAKE) $(RUN_ALL) -j1 lint-rules lint-format lint-types lint-imports
lint-rules:
	@$(BIN)/ruff check -q $(SOURCES)
lint-format:
	@$(BIN)/ruff format -q --check $(SOURCES)
lint-types:
	@$(BIN)/mypy
lint-imports:
	@$(BIN)/lint-imports --no-logo

# The exclusive tests run first, one at a time. The other tests often wait, so they use more processes
# than there are cores. One process runs the remaining chaos tests, because concurrent chaos runs would
# starve each other. The tests of FRAMEWORKS start when that process ends.
FRAMEWORKS := tests/frameworks
SLOW = $(BIN)/pytest -q --tier slow --junitxml=build/slow/$@.xml
EXCLUSIVE = $(shell grep -rl --include="test_*.py" mark.exclusive chaos tests | sort)
slow: ## run the tests that CI adds to `make test`: real processes, other programs, and the chaos suite
	@scripts/bootstrap.sh dev,frameworks
	@$(MAKE) $(RUN_ALL) -j1 slow-exclusive slow-parallel
slow-parallel:
	@$(MAKE) $(RUN_ALL) -j2 slow-serial slow-tests
slow-serial:
	@$(MAKE) $(RUN_ALL) -j1 slow-chaos slow-frameworks
slow-chaos:
	@$(SLOW) -m "not exclusive" chaos
slow-frameworks:
	@$(SLOW) -m "not exclusive" $(FRAMEWORKS)
slow-tests:
	@$(SLOW) -m "not exclusive" -n 3 --dist loadfile --no-loadscope-reorder --durations 20 tests --ignore $(FRAMEWORKS)
slow-exclusive:
	@$(SLOW) -m exclusive $(EXCLUSIVE)

frameworks: ## test the integrations against real web servers and PostgreSQL
	@scripts/bootstrap.sh dev,frameworks
	@$(BIN)/pytest -q -n 3 --dist loadfile tests/frameworks

# Random input would make the coverage vary. Tracing slows the tests down, hence the timeout.
# The comparisons with the model and the tests at full size would take too long.
UNTRACED := *_model model_mutants non_interference bounded_work lock_bounds shortened_outcomes snapshot_history
coverage: ## check that the tests cover every branch of kvraft/core
	@scripts/bootstrap.sh dev
	@$(BIN)/pytest -q --timeout 1200 -m "not hypothesis" --cov --cov-report=term \
		tests/core $(UNTRACED:%='--ignore-glob=*/test_%.py')

platforms: ## run mypy for macOS and Windows
	@scripts/bootstrap.sh dev
	@echo darwin win32 | tr ' ' '\n' | xargs -P 2 -I {} $(BIN)/mypy --platform {} --cache-dir .mypy_cache/{}

release: ## check the current commit for a release, which takes hours, or resume that check; PART="suites seeds-*" selects parts
	@scripts/bootstrap.sh dev,frameworks
	@set -f; $(BIN)/python -m scripts.release $(PART)

MINUTES := 60
soak: ## run the long tests and new simulator seeds in rotation; MINUTES=20 sets the time, and PART="seeds-* chaos/*" the parts
	@scripts/bootstrap.sh dev,frameworks
	@set -f; $(BIN)/python -m scripts.soak $(MINUTES) $(PART)

chaos: ## run all chaos scenarios, then each fault and recipe separately
	@scripts/bootstrap.sh dev
	@$(MAKE) $(RUN_ALL) -j1 chaos-scenarios chaos-long
chaos-scenarios:
	@$(BIN)/pytest -v -s chaos
chaos-long:
	@$(BIN)/pytest -v -s -m long chaos

orders: ## pay 1,000 orders on Django, Celery, Redis and PostgreSQL while leaders are killed and workers replaced
	@scripts/bootstrap.sh dev,frameworks
	@KVRAFT_ORDERS=1000 $(BIN)/pytest -q -s -m long tests/frameworks/test_orders.py

bench: ## run the benchmarks beside etcd; PART="throughput distance" selects parts
	@scripts/bootstrap.sh dev
	@$(BIN)/python -m benchmarks $(PART)

scale: ## run production-size loads beside etcd (several hours); PART="watches leases" selects parts
	@scripts/bootstrap.sh dev
	@$(BIN)/python -m benchmarks $(or $(PART),size)

protos: ## generate the stubs from protos/, and the sync client from the async one
	@scripts/bootstrap.sh dev
	@$(BIN)/python scripts/generate_protos.py
	@$(BIN)/python scripts/generate_sync_client.py

docs: ## regenerate docs/reference/ and the membership diagram, and build the site in build/site/
	@scripts/bootstrap.sh docs
	@$(BIN)/python -m scripts.reference
	@$(BIN)/python -m scripts.generate_state_diagram
	@$(BIN)/python -m scripts.stage_site
	@$(BIN)/zensical build --clean

clean: ## remove .venv, the test tools and all build and test artifacts, but not .kvraft/
	@rm -rf .venv build dist .cache .mypy_cache .ruff_cache .pytest_cache .hypothesis runs
	@rm -rf .tools .coverage .coverage.* .import_linter_cache __pycache__
	@find $(SOURCES) -name __pycache__ -prune -exec rm -rf {} +
