"""The manual's commands for etcdctl and for the import. Other tests run its other examples."""

import subprocess

from command_line import kvraft
from compat import manual
from compat.tools import environment


def test_a_key_imported_from_etcd_is_read_with_etcdctl(start_cluster, etcdctl):
    source, target = start_cluster("etcd"), start_cluster("kvraft", 1)

    def control(*words):
        return subprocess.check_output([etcdctl, *words], env=environment(), text=True)

    control("--endpoints", source.endpoints[0], "put", "seat/14C", "alice")
    _kvraft, *importing = manual.example("docs/moving.md", "sh", source.endpoints).split()
    done = kvraft(*importing, KVRAFT_ENDPOINTS=target.endpoints[0])
    _prompt, _etcdctl, *reading = manual.example("README.md", "console", target.endpoints).split()

    assert done.exit_code == 0, done.output
    assert control(*reading) == "seat/14C\nalice\n"
