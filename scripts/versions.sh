#!/bin/sh
# Run quick tests on the versions that pyproject.toml allows, without constraints.txt: on the newest with
# every Python from 3.11 on that this machine has, on the oldest with the first of them.
set -eu
cd "$(dirname "$0")/.."

# pyenv's commands run only the versions that were chosen: all, here.
installed=$(pyenv versions --bare 2>/dev/null | paste -s -d : -)

check() {  # PYTHON, which VERSIONS, and what pip is told besides
    name=$1 versions=$2
    shift 2
    environment=build/versions/$name-$versions
    PYENV_VERSION=$installed "$name" -m venv --clear "$environment"
    echo "== the $versions versions with $("$environment/bin/python" --version)"
    "$environment/bin/python" -m pip install -q --disable-pip-version-check "$@" -e '.[test]'
    # Types are checked by `make lint`, with the tools for it. What a shell does with signals and
    # closed pipes does not depend on libraries, and takes a third of the time.
    "$environment/bin/python" -m pytest -q -n 2 -m "not slow" -p no:cacheprovider \
        --ignore tests/unit/client/test_client_typing.py \
        --ignore tests/unit/cli/test_cli_cut_short.py \
        --ignore tests/unit/cli/test_cli_lock_command.py \
        --ignore tests/unit/cli/test_cli_locks.py \
        tests/unit/client tests/unit/frameworks tests/unit/cli tests/unit/service tests/unit/web \
        tests/test_stored_log.py "$generated_code"
    "$environment/bin/python" tests/support/random_log.py "$log"
}

log=build/versions/log.txt  # the first Python writes it, and the others must come to the same states
mkdir -p build/versions
: >"$log"
generated_code=tests/test_protos.py::test_the_generated_code_runs_without_a_warning

first=
for name in python3.11 python3.12 python3.13 python3.14; do
    if PYENV_VERSION=$installed "$name" -c '' 2>/dev/null; then
        first=${first:-$name}
        check "$name" newest
    fi
done
if [ -z "$first" ]; then
    echo "kvraft: no python3.11 or newer on PATH" >&2
    exit 1
fi
echo "== one cluster with the first and the last Python"
"$environment/bin/python" tests/support/two_pythons.py "build/versions/$first-newest/bin/python"
grep -oE '"[A-Za-z-]+>=[0-9.]+' pyproject.toml | sed 's/"//; s/>=/==/' >build/versions/oldest.txt
check "$first" oldest -c build/versions/oldest.txt
echo "== the schedulers beside the oldest APScheduler and Celery"
"$environment/bin/python" -m pytest -q -n 2 -p no:cacheprovider tests/frameworks/test_schedulers_beside_the_originals.py
echo "== the generated code with protobuf 6, the version in between"
"$environment/bin/python" -m pip install -q --disable-pip-version-check --upgrade \
    'protobuf>=6,<7' grpcio-health-checking grpcio-reflection
"$environment/bin/python" -m pytest -q -p no:cacheprovider "$generated_code"
