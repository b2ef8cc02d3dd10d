#!/bin/sh
# Runs the fast tests across the dependency versions that pyproject.toml allows, ignoring constraints.txt: the
# newest dependencies with the newest installed Python, and the oldest dependencies with the oldest Python from 3.11 on.
# Arguments name further Pythons, such as python3.12, to test with the newest dependencies.
set -eu
cd "$(dirname "$0")/.."

# pyenv's shims run only the selected Python versions, so select all installed versions.
installed=$(pyenv versions --bare 2>/dev/null | paste -s -d : -)

check() {  # arguments: the Python command, a label for the dependency versions, and extra pip options
    name=$1 versions=$2
    shift 2
    environment=build/versions/$name-$versions
    PYENV_VERSION=$installed "$name" -m venv --clear "$environment"
    echo "== the $versions versions with $("$environment/bin/python" --version)"
    "$environment/bin/python" -m pip install -q --disable-pip-version-check "$@" -e '.[test]'
    # Skip the typing test, which needs the lint tools. Also skip the CLI tests of signals and closed
    # pipes, which do not depend on library versions and would take a third of the time.
    "$environment/bin/python" -m pytest -q -n 4 --dist worksteal -p no:cacheprovider -m 'not slow' \
        --ignore tests/unit/client/test_client_typing.py \
        --ignore tests/unit/cli/test_cli_cut_short.py \
        --ignore tests/unit/cli/test_cli_lock_command.py \
        --ignore tests/unit/cli/test_cli_locks.py \
        tests/unit/client tests/frameworks/in_memory tests/unit/cli tests/unit/api tests/unit/frontends/http \
        tests/test_stored_log.py "$generated_code"
    "$environment/bin/python" tests/support/random_log.py "$log"
}

log=build/versions/log.txt  # written by the first Python; replaying it must give the same states on the others
mkdir -p build/versions
: >"$log"
generated_code=tests/test_protos.py::test_the_generated_code_runs_without_a_warning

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
