#!/bin/sh
# Runs a selection of the tests across the dependency versions that pyproject.toml allows, ignoring constraints.txt: the
# newest dependencies with the newest installed Python, and the oldest dependencies with the oldest Python from 3.11 on.
# Arguments name further Pythons, such as python3.12, to test with the newest dependencies.
set -eu
cd "$(dirname "$0")/.."

# pyenv's shims run only the selected Python versions, so select all installed versions.
installed=$(pyenv versions --bare 2>/dev/null | paste -s -d : -)

# The tests of the code that calls the libraries: grpcio and protobuf; h11 and prometheus-client; typer, rich and lark;
# and the frameworks. Pickles, fingerprints and stored logs depend on the version of Python.
selection="
tests/unit/client/test_client_contract.py
tests/integration/client/test_client_forks.py
tests/exhaustive/client/test_client_late_loop.py
tests/unit/client/test_client_network.py
tests/unit/client/test_client_pickles.py
tests/unit/client/test_client_pipeline.py
tests/unit/client/test_client_threads_of_grpc.py
tests/unit/client/test_client_watch.py
tests/unit/frontends/grpc/test_server.py
tests/unit/frontends/http/test_calls.py
tests/exhaustive/frontends/test_http_connection.py
tests/unit/frontends/http/test_metrics.py
tests/unit/cli/test_cli_conditions.py
tests/unit/cli/test_cli_help.py
tests/unit/cli/test_cli_tls_variables.py
tests/unit/cli/test_cli_users_text.py
tests/frameworks/in_memory/test_apscheduler.py
tests/frameworks/in_memory/test_celery_beat.py
tests/frameworks/in_memory/test_idempotency_celery.py
tests/frameworks/in_memory/test_idempotency_deployments.py
tests/frameworks/in_memory/test_idempotency_fingerprints.py
tests/frameworks/in_memory/test_middleware_page.py
tests/test_stored_log.py
"

check() {  # arguments: the Python command, a label for the dependency versions, and extra pip options
    name=$1 versions=$2
    shift 2
    environment=build/versions/$name-$versions
    PYENV_VERSION=$installed "$name" -m venv --clear "$environment"
    echo "== the $versions versions with $("$environment/bin/python" --version)"
    "$environment/bin/python" -m pip install -q --disable-pip-version-check "$@" -e '.[test]'
    # shellcheck disable=SC2086  # one word per file
    "$environment/bin/python" -m pytest -q -n 3 --dist worksteal -p no:cacheprovider -m 'not slow' \
        $selection "$generated_code"
    "$environment/bin/python" tests/support/random_log.py "$log"
}

log=build/versions/log.txt  # written by the first Python; replaying it must give the same states on the others
mkdir -p build/versions
: >"$log"
generated_code=tests/integration/tooling/test_protos.py::test_the_generated_code_runs_without_a_warning

first=
for name in python3.11 python3.12 python3.13 python3.14; do
    if PYENV_VERSION=$installed "$name" -c '' 2>/dev/null; then
        first=${first:-$name} last=$name
    fi
done
if [ -z "$first" ]; then
    echo "kvraft: no python3.11 or newer on PATH" >&2
    exit 1
fi
for name in "$@" "$last"; do
    check "$name" newest
done
grep -oE '"[A-Za-z-]+>=[0-9.b]+' pyproject.toml | sed 's/"//; s/>=/==/' >build/versions/oldest.txt
check "$first" oldest -c build/versions/oldest.txt
echo "== one cluster with the oldest and the newest Python"
"build/versions/$last-newest/bin/python" tests/support/two_pythons.py "$environment/bin/python"
echo "== the schedulers beside the oldest APScheduler and Celery"
KVRAFT_TEST_HISTORIES=${KVRAFT_TEST_HISTORIES:-160} "$environment/bin/python" -m pytest -q -n 2 -p no:cacheprovider \
    tests/frameworks/test_schedulers_beside_the_originals.py
echo "== the spans and histograms with the oldest OpenTelemetry"
"$environment/bin/python" -m pip install -q --disable-pip-version-check -c build/versions/oldest.txt opentelemetry-sdk
"$environment/bin/python" -m pytest -q -p no:cacheprovider tests/frameworks/test_opentelemetry.py
echo "== the generated code with protobuf 6, the version in between"
"$environment/bin/python" -m pip install -q --disable-pip-version-check --upgrade \
    'protobuf>=6,<7' grpcio-health-checking grpcio-reflection
"$environment/bin/python" -m pytest -q -p no:cacheprovider "$generated_code"
