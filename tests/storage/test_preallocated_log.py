"""A file copy of a real node's preallocated log can be read."""

import re
import shutil

import pytest

from tests.harness.cluster import Cluster
from tests.support.processes.command_line import kvraft

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

ZEROS = bytes(1_000)


def test_a_file_copy_of_a_running_node_yields_the_writes_before_the_copy(tmp_path):
    copy = tmp_path / "copy"

    def save(name, *options):
        return kvraft("snapshot", "save", "--data-dir", str(copy), str(tmp_path / name), *options)

    with Cluster(tmp_path, 1) as cluster:
        (node,) = cluster.start()
        with node.client() as kv:
            revision = kv.put("k", "before the copy").mod_revision
            shutil.copytree(node.data, copy)
            assert f"revision {revision}," in save("quiet").stdout

            (segment,) = node.data.glob("wal/*")
            with segment.open("rb", buffering=0) as source:  # the node overtakes this copy
                head = source.read(8_192)
                for _ in range(10):
                    kv.put("k", "x" * 2_000)
                (copy / "wal" / segment.name).write_bytes(head + source.read())
        assert head.endswith(ZEROS)
        assert node.stop() == 0
        assert not segment.read_bytes().endswith(ZEROS)

        refused = save("busy")
        assert refused.exit_code == 1
        (advice,) = re.findall(r"--before \d+", refused.stderr)
        assert f"revision {revision}," in save("busy", *advice.split()).stdout
        assert f"revision {revision + 10}," in save("both", "--data-dir", str(node.data)).stdout

        node.data = copy
        node.start()
        assert node.exit_status() == 1
        assert f"{segment.name} is damaged" in node.log
