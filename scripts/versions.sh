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
tests/integration/client/test_client_interrupts.py
tests/unit/frontends/grpc/test_server.py
tests/unit/frontends/http/test_calls.py
tests/exhaustive/frontends/test_http_connection.py
tests/unit/frontends/http/test_metrics.py
tests/unit/cli/test_cli_conditions.py
tests/unit/cli/test_cli_help.py
tests/unit/cli/test_cli_tls_variables.py
tests/unit/cli/test_cli_users_text.py
tests/frameworks/in_memory/test_idempotency_celery.py
tests/frameworks/in_memory/test_idempotency_deployments.py
tests/frameworks/in_memory/test_idempotency_fingerprints.py
tests/frameworks/in_memory/test_idempotency_results.py::test_a_type_alias_is_followed
tests/frameworks/in_memory/test_middleware_page.py
tests/test_stored_log.py
"
# The other suites run these tests with recent versions of APScheduler, Celery and OpenTelemetry.
only_oldest="
tests/frameworks/test_schedulers_beside_the_originals.py
tests/frameworks/test_opentelemetry.py
"
generated_code=tests/integration/tooling/test_protos.py::test_the_generated_code_runs_without_a_warning
log=build/versions/log.txt  # written by the first Python; replaying it must give the same states on the others

uv() {  # installs many times faster than pip
    build/versions/uv/bin/uv -q "$@"
}

install() {  # arguments: the Python command, a label for the dependency versions, and more options of the installer
    base=$(PYENV_VERSION=$installed "$1" -c 'import sys; print(sys.executable)')
    echo "== the $2 versions with $("$base" --version)"
    "$base" -m venv --clear --without-pip "build/versions/$1-$2"
    python=build/versions/$1-$2/bin/python
    shift 2
    uv pip install --python "$python" -e '.[test]' "$@"
}

failures=
failed() {  # records a failed check, so that the remaining checks still run
    failures="${failures}kvraft: $1 failed with $python
"
}

check() {  # argument: more test files
    # shellcheck disable=SC2086  # one word per file
    "$python" -m pytest -q -n 3 --dist worksteal -p no:cacheprovider -m 'not long' $1 $selection "$generated_code" || failed "the tests"
    "$python" tests/support/core/random_log.py "$log" || failed "the replay of the log"
}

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
if [ -n "${CI:-}" ] && [ "$first" = "$last" ]; then
    echo "kvraft: CI compares two versions of Python, but only $first is on PATH" >&2
    exit 1
fi
unset PYTHONDONTWRITEBYTECODE  # uv compiles nothing in advance
PYENV_VERSION=$installed "$first" -m venv build/versions/uv
build/versions/uv/bin/python -m pip install -q --disable-pip-version-check 'uv>=0.13,<0.14'
: >"$log"
for name in "$@" "$last"; do
    install "$name" newest
    check ""
done
grep -oE '"[A-Za-z-]+>=[0-9.b]+' pyproject.toml | sed 's/"//; s/>=/==/' >build/versions/oldest.txt
install "$first" oldest -c build/versions/oldest.txt opentelemetry-sdk
export KVRAFT_OTHER_PYTHON="$PWD/build/versions/$last-newest/bin/python"
check "$only_oldest tests/exhaustive/simulation/test_other_python.py"
echo "== one cluster with the oldest and the newest Python"
"$KVRAFT_OTHER_PYTHON" -m tests.support.processes.two_pythons "$PWD/$python" || failed "the cluster of two Pythons"
echo "== the generated code with protobuf 6, the version in between, and the event loop with the oldest uvloop"
# The oldest pytest-asyncio lacks the hook by which the tests choose uvloop.
uv pip install --python "$python" --upgrade 'protobuf>=6,<7' grpcio-health-checking grpcio-reflection 'pytest-asyncio<2' 'pytest<10'
"$python" -m pytest -q -p no:cacheprovider "$generated_code" tests/unit/node/loop || failed "the tests of protobuf 6 and uvloop"
printf %s "$failures" >&2
[ -z "$failures" ]
