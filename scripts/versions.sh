#!/bin/sh
# Runs a selection of the tests across the dependency versions that pyproject.toml allows, ignoring constraints.txt, and
# across the Python versions in its classifiers: the oldest dependencies with the oldest Python, and the newest
# dependencies with each other Python. The Pythons in between get a shorter selection.
# The script needs a C compiler for uWSGI. It takes each Python from PATH or pyenv, and else installs it with micromamba.
set -eu
cd "$(dirname "$0")/.."

# pyenv's shims run only the selected Python versions, so select all installed versions.
installed=$(pyenv versions --bare 2>/dev/null | paste -s -d : -)

# The tests that depend on the version of Python: threads, forks, pickles, fingerprints and stored logs.
of_python="
tests/integration/client/test_client_forks.py
tests/integration/client/test_client_interrupts.py
tests/unit/client/test_client_contract.py
tests/unit/client/test_client_pickles.py
tests/unit/frontends/grpc/test_server.py
tests/frameworks/in_memory/test_idempotency_fingerprints.py
tests/frameworks/in_memory/test_idempotency_results.py::test_a_type_alias_is_followed
tests/test_stored_log.py
"
# The tests of the code that calls the libraries: grpcio and protobuf; h11 and prometheus-client; typer, rich and lark.
of_libraries="
tests/exhaustive/client/test_client_late_loop.py
tests/unit/client/test_client_network.py
tests/unit/client/test_client_pipeline.py
tests/unit/client/test_client_threads_of_grpc.py
tests/unit/client/test_client_watch.py
tests/unit/frontends/http/test_calls.py
tests/exhaustive/frontends/test_http_connection.py
tests/unit/frontends/http/test_metrics.py
tests/unit/cli/test_cli_conditions.py
tests/unit/cli/test_cli_help.py
tests/unit/cli/test_cli_tls_variables.py
tests/unit/cli/test_cli_users_text.py
"
# The chaos harness opens gRPC channels of its own: a partition test, and the fixture `kvraft_cluster`.
of_chaos="
chaos/test_partition.py::test_every_node_is_probed_and_minorities_refuse
tests/integration/testing_tools/test_plugin.py::test_each_documented_method_has_its_effect
tests/integration/tooling/test_chaos_extra.py
"
# The environments that the manual names: gevent, APScheduler, Celery, OpenTelemetry, and the web frameworks and servers.
web_servers=tests/frameworks/test_middleware_servers.py::test_a_request_is_handled_once_wherever_its_connection_is_cut
of_frameworks="
tests/frameworks/test_gevent.py
tests/frameworks/test_schedulers_beside_the_originals.py
tests/frameworks/in_memory/test_apscheduler.py
tests/frameworks/in_memory/test_apscheduler_names.py
tests/frameworks/in_memory/test_celery_beat.py
tests/frameworks/in_memory/test_idempotency_celery.py
tests/frameworks/test_celery_time_limit.py
tests/frameworks/test_opentelemetry.py
tests/frameworks/in_memory/test_frameworks_page.py
tests/frameworks/in_memory/test_idempotency_deployments.py
tests/frameworks/in_memory/test_middleware_page.py
$web_servers
"
generated_code=tests/integration/tooling/test_protos.py::test_the_generated_code_runs_without_a_warning
log=build/versions/log.txt  # written by the first Python; replaying it must give the same states on the others

uv() {  # installs many times faster than pip
    build/versions/uv/bin/uv -q "$@"
}

find_python() {  # prints the path of a Python version, such as 3.12
    own=build/versions/python$1
    for program in "python$1" "$own/bin/python"; do
        PYENV_VERSION=$installed "$program" -c 'import sys; print(sys.executable)' 2>/dev/null && return
    done
    if ! micromamba create -q -y -p "$PWD/$own" -c conda-forge "python=$1" >&2; then
        echo "kvraft: Python $1 is missing: put python$1 on PATH, or micromamba, with which this script installs it" >&2
        exit 1
    fi
    echo "$PWD/$own/bin/python"
}

install() {  # arguments: the Python version, a label for the dependency versions, and the arguments of the installer
    base=$(find_python "$1")
    echo "== the $2 versions with $("$base" --version)"
    "$base" -m venv --clear --without-pip "build/versions/python$1-$2"
    python=build/versions/python$1-$2/bin/python
    shift 2
    uv pip install --python "$python" "$@"
}

failures=
failed() {  # records a failed check, so that the remaining checks still run
    failures="${failures}kvraft: $1 failed with $python
"
}

run_tests() {
    "$python" -m pytest -q -n auto --dist worksteal -p no:cacheprovider -m 'not long' "$@" || failed "the tests"
}

check() {  # arguments: more tests, and options of pytest
    # shellcheck disable=SC2086  # one word per file
    run_tests $of_python "$generated_code" "$@"
    "$python" tests/support/core/random_log.py "$log" || failed "the replay of the log"
}

versions=$(sed -n 's/.*"Programming Language :: Python :: \(3\.[0-9]*\)".*/\1/p' pyproject.toml)
first=
for version in $versions; do
    find_python "$version" >/dev/null  # a missing Python ends the script before any test has run
    first=${first:-$version} last=$version
done
if ! command -v "${CC:-cc}" >/dev/null; then
    echo "kvraft: uWSGI cannot be built, because there is no C compiler: install gcc and Python's headers" >&2
    exit 1
fi
unset PYTHONDONTWRITEBYTECODE  # uv compiles nothing in advance
export CFLAGS=-O0  # optimizing uWSGI would take a minute
export PYTEST_XDIST_AUTO_NUM_WORKERS="${PYTEST_XDIST_AUTO_NUM_WORKERS:-3}"
"$(find_python "$first")" -m venv build/versions/uv
build/versions/uv/bin/python -m pip install -q --disable-pip-version-check 'uv>=0.13,<0.14'
: >"$log"

# uWSGI links against libpython, which not every build of Python has. Its newest version runs with the oldest Python below.
echo uwsgi >build/versions/excluded.txt
install "$last" newest -e '.[frameworks]' --excludes build/versions/excluded.txt
# shellcheck disable=SC2086
check $of_libraries $of_frameworks -k 'not uwsgi'
for version in $versions; do
    if [ "$version" != "$first" ] && [ "$version" != "$last" ]; then
        install "$version" newest -e '.[test]'
        check
    fi
done

grep -oE '"[A-Za-z-]+>=[0-9.b]+' pyproject.toml | sed 's/"//; s/>=/==/' >build/versions/oldest.txt
install "$first" oldest -e '.[frameworks]' -c build/versions/oldest.txt
export KVRAFT_OTHER_PYTHON="$PWD/build/versions/python$last-newest/bin/python"
# shellcheck disable=SC2086
check $of_libraries $of_frameworks tests/exhaustive/simulation/test_other_python.py -k 'not gunicorn-asgi'  # a later worker class
# shellcheck disable=SC2086
run_tests -n 0 $of_chaos  # alone, because a busy machine makes the verdict unknown
echo "== one cluster with the oldest and the newest Python"
"$KVRAFT_OTHER_PYTHON" -m tests.support.processes.two_pythons "$PWD/$python" || failed "the cluster of two Pythons"

echo "== the generated code with protobuf 6, the version in between; the oldest uvloop; and the newest uWSGI"
# The oldest pytest-asyncio lacks the hook by which the tests choose uvloop.
uv pip install --python "$python" --upgrade 'protobuf>=6,<7' grpcio-health-checking grpcio-reflection 'pytest-asyncio<2' 'pytest<10' 'uwsgi<3'
run_tests "$generated_code" tests/unit/node/loop
run_tests "$web_servers" -k uwsgi
printf %s "$failures" >&2
[ -z "$failures" ]
