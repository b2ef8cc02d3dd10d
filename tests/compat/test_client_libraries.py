"""etcd's client libraries for Python, Node.js and Java observe the same on kvraft as on etcd."""

import subprocess

import pytest
from compat import tools
from interop.builds import JVM_OPTIONS

PROGRAMS = tools.HERE / "libraries"
LAST_LINES = {
    "etcd3gw": "lock True False True True",
    "aetcd": "lock b'xxxxxx'",
    "etcd3": 'election ["ann"]',
    "jetcd": "election [robert]",
}


def command_of(library):
    match library:
        case "etcd3":
            return ["env", f"NODE_PATH={tools.node_modules()}", "node", PROGRAMS / "with_etcd3.js"]
        case "jetcd":
            jars = tools.java_libraries() / "*"
            return ["java", *JVM_OPTIONS, "-cp", jars, PROGRAMS / "WithJetcd.java"]
    return [tools.python() / "python", PROGRAMS / f"with_{library}.py"]


@pytest.mark.parametrize("library", LAST_LINES)
def test_keys_transactions_watches_leases_and_locks(new_cluster, library):
    command, outputs = command_of(library), []
    for store in ("etcd", "kvraft"):
        with new_cluster(store) as cluster:
            follower = cluster.endpoints[cluster.leader() - 1]
            options = {"env": tools.environment(), "capture_output": True, "text": True}
            done = subprocess.run([*command, follower], check=False, timeout=180, **options)
        assert done.returncode == 0, f"{store}: {done.stdout}{done.stderr}"
        outputs.append(done.stdout.splitlines())

    assert outputs[1] == outputs[0]
    assert outputs[1][-1] == LAST_LINES[library]
