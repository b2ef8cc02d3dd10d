"""etcd's client libraries for Python, Node.js and Java observe the same on kvraft as on etcd."""

import subprocess

import pytest

from tests.compat.programs import environment, follower_of
from tests.harness import tools

LAST_LINES = {
    "etcd3gw": "lock True False True True",
    "aetcd": "lock b'xxxxxx'",
    "etcd3": 'election ["ann"]',
    "jetcd": "election [robert]",
}


@pytest.mark.parametrize("library", LAST_LINES)
def test_keys_transactions_watches_leases_and_locks(new_cluster, library):
    command, outputs = tools.etcd_library(library), []
    for store in ("etcd", "kvraft"):
        with new_cluster(store) as cluster:
            follower = follower_of(cluster).endpoint
            options = {"env": environment(), "capture_output": True, "text": True}
            done = subprocess.run([*command, follower], check=False, timeout=180, **options)
        assert done.returncode == 0, f"{store}: {done.stdout}{done.stderr}"
        outputs.append(done.stdout.splitlines())

    assert outputs[1] == outputs[0]
    assert outputs[1][-1] == LAST_LINES[library]
