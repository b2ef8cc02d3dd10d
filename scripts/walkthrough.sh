#!/bin/sh
# Demonstrates a compare-and-set on the running local cluster, printing each command. `make up` runs this script.
set -eu
cd "$(dirname "$0")/.."
# Use this checkout's local cluster, even if KVRAFT_ENDPOINTS points to another cluster.
KVRAFT_ENDPOINTS=$(.venv/bin/kvraft cluster status -o json | .venv/bin/python -P -c '
import json, sys
print(",".join(node["endpoint"] for node in json.load(sys.stdin)["nodes"]))')
export KVRAFT_ENDPOINTS
run() {
    echo "\$ kvraft $*"
    .venv/bin/kvraft "$@"
}
run put seat/14C free
run cas seat/14C alice --expect-value free
echo '$ kvraft cas seat/14C bob --expect-value free      # too late: exit status 2'
status=0
.venv/bin/kvraft cas seat/14C bob --expect-value free || status=$?
[ "$status" -eq 2 ] || { echo "kvraft: expected exit status 2, got $status" >&2; exit 1; }
run get seat/14C
