# Every target makes .venv if there is none. Plain `make` lists them.
.DEFAULT_GOAL := help
.PHONY: help up down test smoke quick frameworks versions lint coverage chaos calls bench simulate protos clean

BIN := .venv/bin
unexport PYTHONDONTWRITEBYTECODE  # thousands of processes start, and would compile everything again

help: ## list the targets
	@grep -hE '^[a-z]+:.*## ' $(MAKEFILE_LIST) | sed 's/:.*## /\t/' | expand -t 12

up: ## start three nodes on this machine and walk through one compare-and-set
	@scripts/bootstrap.sh server,cli
	@$(BIN)/kvraft cluster start
	@scripts/walkthrough.sh

down: ## stop them; data stays in .kvraft/
	@scripts/bootstrap.sh server,cli
	@$(BIN)/kvraft cluster stop

test: ## everything: lint, types, layers, tests, simulation, the smoke part of chaos (about 8 minutes)
	@scripts/bootstrap.sh dev
	@# Side by side, as types take one processor and the faults of chaos mostly wait.
	@$(MAKE) --no-print-directory -j 2 lint smoke
	@echo "== unit, property, integration and simulation tests"
	@$(BIN)/pytest -q -n 4 --dist worksteal --ignore tests/frameworks tests

smoke: ## the smoke part of chaos
	@scripts/bootstrap.sh dev
	@echo "== chaos: the smoke part"
	@$(BIN)/pytest -q -n 2 -m smoke chaos

lint: ## ruff, mypy, import contracts
	@scripts/bootstrap.sh dev
	@echo "== ruff, mypy, import contracts"
	@$(BIN)/ruff check -q .
	@$(BIN)/ruff format -q --check .
	@$(BIN)/mypy
	@$(BIN)/lint-imports

quick: ## the fast tests only
	@scripts/bootstrap.sh dev
	@$(BIN)/pytest -q -n 2 -m "not slow" tests/unit tests/property

frameworks: ## the integrations with real web servers, PostgreSQL and workers of the last release
	@scripts/bootstrap.sh dev,frameworks
	@$(BIN)/pytest -q -n 2 --dist worksteal tests/frameworks

versions: ## quick tests on the newest and oldest versions of the dependencies, and on every Python here
	@scripts/versions.sh

# Tests take longer where every line is watched; none may fail for that.
coverage: ## that the tests of the core take every branch of it
	@scripts/bootstrap.sh dev
	@$(BIN)/pytest -q -n 2 --timeout 600 --hypothesis-profile ci --cov --cov-report=term \
		tests/unit/core tests/test_transcripts.py

chaos: ## every chaos scenario (about 5 minutes), then each fault and recipe by itself (as long again)
	@scripts/bootstrap.sh dev
	@$(BIN)/pytest -v -s chaos
	@$(BIN)/pytest -v -s -m long chaos

calls: ## 100,000 idempotent calls while workers and leaders are killed
	@scripts/bootstrap.sh dev
	@KVRAFT_CALLS=100000 $(BIN)/pytest -v -s chaos/test_idempotency.py

simulate: ## a longer simulation campaign
	@scripts/bootstrap.sh dev
	@$(BIN)/python -m kvraft_chaos.simulation --seeds 1-1000 --jobs 2

bench: ## benchmarks, with peers where they are installed; PART="cas reads unary" for some parts
	@scripts/bootstrap.sh dev
	@$(BIN)/python -m benchmarks $(PART)

protos: ## generate kvraft/v1 from protos/, and the sync client from the async one
	@scripts/bootstrap.sh dev
	@$(BIN)/python scripts/generate_protos.py
	@$(BIN)/python scripts/generate_sync_client.py

clean: ## remove what builds and tests leave (not .kvraft/)
	@rm -rf .venv build dist .mypy_cache .ruff_cache .pytest_cache .hypothesis runs
