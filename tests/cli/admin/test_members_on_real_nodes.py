"""`kvraft member` and a discovering client, on real nodes."""

import json
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from kvraft.cli.admin import local_cluster
from kvraft.cli.admin.local_cluster import LocalCluster
from kvraft.cli.app import app
from kvraft.config.table import PORT_STEP
from kvraft_chaos.machine import free_base_port
from kvraft_client import Client
from tests.harness.cluster import Cluster
from tests.harness.waiting import until
from tests.support.processes.dev_clusters import start

pytestmark = [pytest.mark.tier("release"), pytest.mark.usefixtures("forked_nodes")]


class Site:
    """A local cluster of one, and room for the nodes that join it."""

    def __init__(self, first: LocalCluster, machines: Cluster) -> None:
        self.first = first
        self.nodes = {"n1": first.nodes[0]} | {it: machines.add(it) for it in ("n2", "n3", "n4")}

    def _arguments(self, *words: str) -> list[str]:
        endpoints = ",".join(each.endpoint for each in self.nodes.values())
        return ["member", *words, "--endpoints", endpoints, "--timeout", "30"]

    def member(self, *words: str) -> Result:
        return CliRunner().invoke(app, self._arguments(*words))

    @contextmanager
    def member_in_background(self, *words: str) -> Iterator[subprocess.Popen[str]]:
        command = [sys.executable, "-m", "kvraft", *self._arguments(*words)]
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdout=pipe, stderr=pipe, text=True) as process:
            try:
                yield process
            finally:
                process.kill()

    def named(self, name: str) -> str:
        return f"{name}={self.nodes[name].peer}"

    def follow_hints(self, told: Result) -> None:
        """Start nodes as a command has said."""
        for line in told.stderr.splitlines():
            if words := shlex.split(line.partition(": kvraft serve ")[2]):
                node = self.nodes[words[1]]
                own = {"DIR": str(node.data), "HOST:PORT": node.endpoint}
                node.run(*(own.get(word, word) for word in words))


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    first = local_cluster.describe(tmp_path / ".kvraft", 1, free_base_port(1, PORT_STEP))
    try:
        start(first)
        with Cluster(tmp_path, 0) as machines:
            yield Site(first, machines)
    finally:
        local_cluster.stop(list(first.nodes))


def test_a_client_follows_a_store_that_grows_and_leaves_its_first_node(site: Site) -> None:
    new = site.named("n2"), site.named("n3")
    with (
        Client(site.first.endpoints, discover=True, timeout=30) as kv,
        kv.watch("k") as watch,
        kv.lock("job", ttl=30) as lock,
    ):
        site.follow_hints(site.member("add", *new, "--no-wait"))
        assert site.member("add", *new, "--wait", "60").stdout == "n2 is a voter, n3 is a voter\n"
        until(lambda: len(kv.status()) == 3, 30)  # the client has discovered them

        replace = "replace", "n1", site.named("n4")
        hints = site.member(*replace, "--wait", "0")
        with site.member_in_background(*replace, "--wait", "60") as waiting:
            # If n4 started earlier, the command could find that n1 "was already removed".
            assert "n4 was added" in waiting.stderr.readline()
            site.follow_hints(hints)
            stdout, stderr = waiting.communicate(timeout=90)
        assert stdout == "n4 is a voter; n1 was removed\n", stderr
        until(lambda: site.nodes["n1"].pid() is None)

        kv.put("k", "after", fence=lock)
        assert watch.next(timeout=30).entry == "after"

    listed = json.loads(site.member("list", "--json").stdout)["members"]
    assert [(each["name"], each["role"], each["peer_address"]) for each in listed] == [
        (name, "voter", site.nodes[name].peer) for name in ("n2", "n3", "n4")
    ]
