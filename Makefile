# Every target makes .venv if there is none. Plain `make` lists them.
.DEFAULT_GOAL := help
.PHONY: help up down test smoke slow long quick frameworks interop compat containers versions lint chart platforms coverage chaos calls orders bench scale simulate fuzz protos docs clean

BIN := .venv/bin
IGNORED := --ignore-glob "tests/frameworks/test_*" --ignore tests/interop --ignore tests/compat --ignore tests/containers
unexport PYTHONDONTWRITEBYTECODE  # thousands of processes start, and would compile everything again

help: ## list the targets
	@grep -hE '^[a-z]+:.*## ' $(MAKEFILE_LIST) | sed 's/:.*## /\t/' | expand -t 12

up: ## start a local three-node cluster and demonstrate a compare-and-set
	@scripts/bootstrap.sh server,cli
	@$(BIN)/kvraft cluster start
	@scripts/walkthrough.sh

down: ## stop the local cluster; its data stays in .kvraft/
	@scripts/bootstrap.sh server,cli
	@$(BIN)/kvraft cluster stop

test: ## run the linters, the test suite, the simulator and the chaos smoke tests (under 10 minutes)
	@scripts/bootstrap.sh dev
	@# Side by side, as types take one processor and the faults of chaos mostly wait.
	@$(MAKE) --no-print-directory -j 2 lint smoke
	@echo "== unit, property, integration and simulation tests"
	@$(BIN)/pytest -q -n 4 --dist worksteal -m "not slow and not long" $(IGNORED) tests

slow: ## run the expensive tests, which `make test` leaves out
	@scripts/bootstrap.sh dev
	@$(BIN)/pytest -q -n 3 --dist worksteal -m "slow and not alone and not long" $(IGNORED) tests
	@$(BIN)/pytest -q -m alone tests/integration
	@$(BIN)/pytest -q -m slow chaos

long: ## run the tests that CI leaves out: the benchmarks' own tests, searches over many seeds, and repetitions
	@scripts/bootstrap.sh dev
	@$(BIN)/pytest -q -n 2 --dist worksteal -m long $(IGNORED) tests
	@$(BIN)/pytest -v -s -m long tests/compat

smoke: ## run the chaos smoke tests
	@scripts/bootstrap.sh dev
	@echo "== chaos: the smoke part"
	@$(BIN)/pytest -q -n 2 --dist worksteal -m smoke chaos

lint: ## run ruff, mypy and the import contracts
	@scripts/bootstrap.sh dev
	@echo "== ruff, mypy, import contracts"
	@$(BIN)/ruff check -q .
	@$(BIN)/ruff format -q --check .
	@$(BIN)/mypy
	@$(BIN)/lint-imports

chart: ## lint the Helm chart, and compare deploy/kubernetes.yaml with it
	@scripts/generate_manifest.sh --check

platforms: ## run mypy for macOS and Windows
	@scripts/bootstrap.sh dev
	@echo darwin win32 | tr ' ' '\n' | xargs -P 2 -I {} $(BIN)/mypy --platform {} --cache-dir .mypy_cache/{}

quick: ## run only the fast unit and property tests
	@scripts/bootstrap.sh dev
	@$(BIN)/pytest -q -n 2 -m "not slow and not long" tests/unit tests/property

frameworks: ## test the integrations against real web servers, PostgreSQL and workers of the last release
	@scripts/bootstrap.sh dev,frameworks
	@$(BIN)/pytest -q -n 3 --dist worksteal --ignore tests/frameworks/in_memory tests/frameworks

interop: ## test real nodes with the gRPC libraries of Python, Go, Node.js and Java, grpcurl, nginx and released clients
	@scripts/bootstrap.sh dev
	@$(BIN)/pytest -q tests/interop

compat: ## test etcd's API beside a real etcd, and with etcdctl, etcd's client libraries, Kubernetes and Patroni
	@scripts/bootstrap.sh dev
	@$(BIN)/pytest -q -n 3 --dist loadfile -m "not long" tests/compat

containers: ## run the manual's commands on Docker, and on Kubernetes if KVRAFT_TEST_KUBE_CONTEXT is set
	@scripts/bootstrap.sh dev
	@$(BIN)/pytest -v tests/containers

versions: ## run a selection of the tests with the oldest allowed versions and with the newest; PYTHONS=python3.12 adds a Python
	@scripts/versions.sh $(PYTHONS)

# Tests take longer where every line is watched; none may fail for that.
coverage: ## check that the tests cover every branch of kvraft/core
	@scripts/bootstrap.sh dev
	@$(BIN)/pytest -q -n 2 --timeout 600 --hypothesis-profile ci --cov --cov-report=term \
		tests/unit/core tests/test_transcripts.py

chaos: ## run all chaos scenarios, then each fault and recipe separately (about 10 minutes)
	@scripts/bootstrap.sh dev
	@$(BIN)/pytest -v -s chaos
	@$(BIN)/pytest -v -s -m long chaos

calls: ## run 100,000 idempotent calls while workers and leaders are killed
	@scripts/bootstrap.sh dev
	@KVRAFT_CALLS=100000 $(BIN)/pytest -v -s chaos/test_idempotency.py

orders: ## pay 1,000 orders on Django, Celery, Redis and PostgreSQL while leaders are killed and workers replaced
	@scripts/bootstrap.sh dev,frameworks
	@KVRAFT_ORDERS=1000 $(BIN)/pytest -q -s tests/frameworks/test_orders.py

fuzz: ## fuzz the gRPC frontend with new seeds, for 30 minutes or for MINUTES=N
	@scripts/bootstrap.sh dev
	@KVRAFT_FUZZ_SECONDS=$$((60 * $(or $(MINUTES),30))) $(BIN)/pytest -q -s tests/unit/frontends/grpc/nghttp2/test_fuzz.py

simulate: ## run the simulator with 1,000 seeds
	@scripts/bootstrap.sh dev
	@$(BIN)/python -m kvraft_chaos.simulation --seeds 1-1000 --jobs 2

bench: ## run the benchmarks, comparing with other stores if installed; PART="cas reads unary" selects parts
	@scripts/bootstrap.sh dev
	@$(BIN)/python -m benchmarks $(PART)

scale: ## run production-size loads beside etcd (about 3 hours); PART="watches leases" selects parts
	@scripts/bootstrap.sh dev
	@$(BIN)/python -m benchmarks.at_scale $(PART)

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

clean: ## remove .venv and all build and test artifacts, but not .kvraft/
	@rm -rf .venv build dist .cache .mypy_cache .ruff_cache .pytest_cache .hypothesis runs
