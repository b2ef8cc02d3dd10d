#!/bin/sh
# Make .venv with everything this checkout needs, once; again when the dependencies change.
set -eu
cd "$(dirname "$0")/.."

fail() {
    echo "kvraft: $1" >&2
    exit 1
}

[ $# -eq 1 ] || fail "usage: scripts/bootstrap.sh EXTRAS (server,cli: to run a cluster; dev: to test)"
extra=$1

# An interpreter built with optimisations (profile-guided) runs nodes, tests and the simulator a quarter
# faster; version managers often build without. So the first such one on PATH is taken, else any that fits.
judge='
import sys, sysconfig
from importlib.util import find_spec
if sys.version_info < (3, 11): sys.exit(1)
told = "--enable-optimizations" in (sysconfig.get_config_var("CONFIG_ARGS") or "")
optimised = told or sys.base_prefix == "/usr"  # a distribution does it, and Debian does not tell
print("best" if optimised and find_spec("ensurepip") else "fits")'

find_python() (
    if [ -n "${PYTHON:-}" ]; then
        if "$PYTHON" -c "$judge" >/dev/null 2>&1; then echo "$PYTHON"; fi
        exit
    fi
    fits=
    IFS=:
    for name in python3.11 python3.12 python3.13 python3.14 python3; do
        for directory in $PATH; do
            case $("$directory/$name" -c "$judge" 2>/dev/null || true) in
                best) echo "$directory/$name"; exit ;;
                fits) fits=${fits:-$directory/$name} ;;
            esac
        done
    done
    echo "$fits"
)

# One that was moved or copied runs the code of where it was made.
if [ -d .venv ] && ! { [ -x .venv/bin/python ] && grep -qsF "$(pwd -P)/.venv" .venv/bin/activate; }; then
    echo "kvraft: .venv was made in another folder, or its Python is gone: making it anew"
    rm -rf .venv
fi

wanted=$(cat pyproject.toml constraints.txt | cksum | tr -d ' ')
case $extra in
    *frameworks*) larger=$extra ;;
    *) larger="dev dev,frameworks" ;;  # dev includes every extra except frameworks
esac
for have in "$extra" $larger; do
    [ "$(cat ".venv/.kvraft-$have" 2>/dev/null || true)" = "$wanted" ] && exit 0
done

if [ ! -x .venv/bin/python ]; then
    python=$(find_python)
    [ -n "$python" ] || fail "Python 3.11 or newer is needed, and ${PYTHON:-what PATH has} is none (set PYTHON=...)"
    echo "kvraft: making .venv with $("$python" --version)"
    if ! "$python" -m venv .venv >/dev/null 2>&1; then
        rm -rf .venv  # half a one would be taken for whole the next time
        fail "cannot make .venv with $python (on Debian: apt install python3-venv; or no space?)"
    fi
fi
echo "kvraft: installing the dependencies of [$extra] into .venv (a minute, the first time)"
log=.venv/install.log
# One name a package as it comes; plain sh has no pipefail, so the status goes through a file.
{
    .venv/bin/python -m pip install --disable-pip-version-check --progress-bar off \
        -c constraints.txt -e ".[$extra]" 2>&1 && status=0 || status=$?
    echo "$status" >.venv/install.status
} | tee "$log" | sed -n 's/^Collecting \([A-Za-z0-9._-]*\).*/  \1/p; s/^Installing coll.*/  .../p'
if [ "$(cat .venv/install.status)" -ne 0 ]; then
    reason=$(grep -E '^ *ERROR' "$log" | head -n 1 | sed 's/^ *//')
    fail "pip failed: ${reason:-$(tail -n 1 "$log")} (all of it: $log)"
fi
echo "$wanted" >".venv/.kvraft-$extra"
