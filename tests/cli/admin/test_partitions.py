"""`kvraft cluster start --proxied`, `partition` and `heal` on real nodes."""

import json
import os
import re
import shlex
import shutil
import signal
import socket
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from unittest.mock import Mock

import pytest

from kvraft.cli.admin import local_cluster, local_proxy
from kvraft.config.table import PORT_STEP
from kvraft_chaos.machine import free_base_port
from kvraft_chaos.proxy.toxiproxy_client import Proxies
from kvraft_client import Client, KvraftError, NoQuorum
from scripts import compose_proxies
from tests.harness.waiting import until
from tests.support.processes.command_line import kvraft
from tests.support.processes.dev_clusters import TOXIPROXY_SERVERS, choosing, kill
from tests.support.processes.registration import until_addresses_recorded

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

release = pytest.mark.tier("release")


class Shell:
    """Runs the `kvraft cluster` commands of one cluster."""

    def __init__(self, directory, nodes, server):
        base = free_base_port(nodes, PORT_STEP)
        directory.mkdir()
        (directory / "cluster.json").write_text(json.dumps({"nodes": nodes, "base_port": base}))
        self.cluster = local_cluster.describe(directory, nodes, base)
        self.processes = [*self.cluster.nodes, self.cluster.proxy]
        self.environment = choosing(server)

    def run(self, line, status=0, **environment):
        words = "cluster", *line.split(), "--dir", self.cluster.directory
        done = kvraft(*words, **self.environment | environment)
        assert done.exit_code == status, (done.output, done.exception)
        return done

    def json(self, line, status=0, **environment):
        return json.loads(self.run(f"{line} -o json", status, **environment).stdout)

    def follow_advice(self, done):
        """Run the commands with which an error message ends."""
        for command in done.stderr.rpartition(": ")[2].split("&&"):
            followed = kvraft(*shlex.split(command)[1:], **self.environment)
            assert followed.exit_code == 0, followed.output

    def pids(self):
        return [each.pid() for each in self.processes]

    def cut_links(self):
        return self.json("status")["toxiproxy"]["cut_links"]

    def client(self):
        return Client(self.cluster.endpoints, timeout=30)


@pytest.fixture
def new_shell(tmp_path):
    made = []

    def make(nodes=3, server="embedded"):
        made.append(Shell(tmp_path / f"cluster [{len(made)}]", nodes, server))
        return made[-1]

    yield make
    local_cluster.stop([each for shell in made for each in shell.processes])


def grants_a_lease(side):
    timeout = 30 if side["has_quorum"] else 1
    with suppress(NoQuorum), Client(side["endpoints"], timeout=timeout) as kv, kv.lease(ttl=10):
        return True
    return False


def identity(shell):
    with shell.client() as kv:
        until_addresses_recorded(kv)
        until(lambda: all(it.endpoint for it in kv.members()))
        members = [(it.name, it.peer_address, it.endpoint) for it in kv.members()]
        return kv.get("seat").value, kv.status()[0].cluster_id, members


@pytest.mark.tier("release")
def test_a_cluster_gains_and_loses_its_proxies_and_keeps_its_data(new_shell):
    shell = new_shell()
    shell.run("start")
    with shell.client() as kv:
        kv.put("seat", "alice")
    before, pids = identity(shell), shell.pids()

    refusal = shell.run("partition leader", 1)
    broken = shell.run("start --proxied", 1, TOXIPROXY_URL="", TOXIPROXY_BIN="/bin/false")
    assert "exited at startup" in broken.stderr
    assert shell.pids() == pids
    shell.follow_advice(refusal)
    assert identity(shell) == before
    links = Proxies(shell.json("status")["toxiproxy"]["url"]).show_all()
    assert {*links} == {it["name"] for it in compose_proxies.proxies() if it["name"][0] == "n"}
    assert {it["listen"].partition(":")[0] for it in links.values()} == {"127.0.0.1"}

    for group, cause in ("n4", "unknown node n4"), ("n1,n2,n3", "every node"), ("n1,", "empty"):
        assert cause in shell.run(f"partition {group}", 1).stderr
    assert shell.cut_links() == []
    assert shell.json("partition n1,n2")["minority"]["nodes"] == ["n3"]
    kill([shell.cluster.nodes[2]])
    assert "n1-to-n3" in shell.run("start").stderr
    cut = ["n1-to-n3", "n2-to-n3", "n3-to-n1", "n3-to-n2"]
    assert shell.cut_links() == cut
    kill([shell.cluster.nodes[1]])
    assert "cut links leave no" in shell.run("partition leader", 1).stderr
    healed = shell.json("heal")
    assert (healed["healed_links"], healed["cluster"]["leader"] in ("n1", "n3")) == (cut, True)

    kill([shell.cluster.proxy])
    assert "has exited" in shell.json("status", 1)["toxiproxy"]["error"]
    assert "has exited" in shell.run("partition leader", 1).stderr
    shell.follow_advice(shell.run("heal", 1))
    assert shell.cut_links() == []

    shell.run("stop")
    assert shell.pids() == [None] * 4
    shell.run("start")
    assert (shell.cluster.proxy.pid(), [*shell.json("status")]) == (None, ["nodes"])
    assert identity(shell) == before


def test_a_missing_extra_is_named_with_its_installation(new_shell, monkeypatch):
    monkeypatch.setitem(sys.modules, "toxiproxy.api", None)
    shell = new_shell()

    assert re.search(r"install .*\[chaos\]", shell.run("start --proxied", 1).stderr)
    assert re.search(r"\[chaos\].*\n.*start --proxied", shell.run("partition n1", 1).stderr)
    assert shell.pids() == [None] * 4


def test_a_failed_start_leaves_no_proxy(new_shell):
    shell = new_shell()
    port = max(shell.cluster.link_ports(shell.cluster.nodes[2]).values())
    with socket.create_server((local_cluster.HOST, port)):
        assert f"port {port} is in use" in shell.run("start --proxied", 1).stderr
    assert "--rejoin" in shell.run("start --proxied --rejoin n9", 1).stderr
    assert "single node" in new_shell(1).run("start --proxied", 1).stderr

    assert shell.pids() == [None] * 4


@pytest.mark.parametrize(("failure", "status"), [(KeyboardInterrupt, 130), (OSError, 1)])
def test_an_unfinished_restart_names_the_stopped_nodes(new_shell, monkeypatch, failure, status):
    shell = new_shell()
    for node in shell.cluster.nodes:  # stand-ins, which the command takes for running nodes
        command = ["sh", "-c", "while sleep 0.1; do :; done", "--data-dir", node.data]
        local_cluster.launch(node, command, os.environ)
    monkeypatch.setattr(local_cluster, "start", Mock(side_effect=failure))

    assert "left n1, n2, n3 stopped" in shell.run("start --proxied", status).stderr
    assert shell.pids() == [None] * 4


def start_proxy(shell, server, monkeypatch):
    """Start a cluster's proxy without its nodes, and return the proxy's process ID."""
    for name, value in choosing(server).items():
        monkeypatch.setenv(name, value)
    with local_proxy.starting(shell.cluster):
        return shell.cluster.proxy.pid()


def has_exited(pid):
    return os.waitpid(pid, os.WNOHANG)[0] == pid


def test_the_built_in_proxy_ends_when_its_directory_is_deleted(new_shell, monkeypatch):
    pid = start_proxy(shell := new_shell(), "embedded", monkeypatch)
    shutil.rmtree(shell.cluster.directory)
    shell.cluster.proxy.directory.mkdir(parents=True)  # a new cluster does not keep it alive
    (shell.cluster.proxy.directory / "pid").touch()

    until(lambda: has_exited(pid))


@release
@pytest.mark.parametrize("server", TOXIPROXY_SERVERS)
def test_five_nodes_beside_another_cluster(new_shell, server):
    five, other = new_shell(5, server), new_shell(3, server)
    five.run("start --proxied")
    other.run("start --proxied")
    for group in "n1,n2", "leader,n1", "n2,n4,n5":  # each partition replaces the previous one
        minority, majority = five.json(f"partition {group}").values()
        assert (grants_a_lease(minority), grants_a_lease(majority)) == (False, True)
        assert majority["leader"] in majority["nodes"]
        assert len(five.cut_links()) == 2 * len(minority["nodes"]) * len(majority["nodes"])
    assert other.cut_links() == []
    five.run("heal")
    assert grants_a_lease(minority | {"has_quorum": True})

    five.run("stop")
    (five.cluster.proxy.directory / "pid").write_text(str(other.cluster.proxy.pid()))  # reused
    five.run("stop")
    assert (any(five.pids()), all(other.pids())) == (False, True)


@release
@pytest.mark.parametrize("server", TOXIPROXY_SERVERS)
def test_the_faults_of_a_script_are_shown_and_healed(new_shell, server):
    shell = new_shell(3, server)
    shell.run("start --proxied")
    api = Proxies(shell.json("status")["toxiproxy"]["url"])
    intact = api.show_all()
    api.delete("n1-to-n2")
    api.set_enabled("n1-to-n3", enabled=False)
    api.latency("n2-to-n3", latency_ms=10)
    api.add_toxic("n3-to-n2", "timeout", "downstream", {"timeout": 0})

    assert "ineffective toxics: timeout_downstream on n3-to-n2; " in shell.run("status").stdout
    shown = shell.json("status")["toxiproxy"]
    assert (shown["cut_links"], shown["degraded_links"]) == (["n1-to-n2", "n1-to-n3"], ["n2-to-n3"])
    shell.run("heal")
    assert api.show_all() == intact


@release
def test_restore_and_rejoin_work_through_the_proxies(new_shell, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    source, shell = new_shell(1), new_shell()
    source.run("start")
    for words in ("put", "seat", "alice"), ("snapshot", "save", "backup"):
        assert kvraft(*words, "--endpoints", source.cluster.endpoints).exit_code == 0

    shell.run("start --proxied --restore backup")
    kill([shell.cluster.nodes[1]])
    shell.run("start --rejoin n2")

    assert not grants_a_lease(shell.json("partition n2")["minority"])
    with shell.client() as kv:
        assert kv.get("seat").value == b"alice"


@release
def test_a_cluster_with_an_added_member_is_not_partitioned(new_shell):
    shell = new_shell()
    shell.run("start --proxied")
    with shell.client() as kv:
        kv.add_members({"n4": new_shell(1).cluster.nodes[0].peer})

    refusal = shell.run("partition n1", 1)
    assert shell.cut_links() == []
    shell.follow_advice(refusal)
    shell.run("partition n1")


@contextmanager
def paused(process):
    os.kill(pid := process.pid(), signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


@release
def test_beside_paused_and_stopped_processes(new_shell):
    shell = new_shell()
    shell.run("start --proxied")
    with paused(shell.cluster.nodes[2]):
        assert [it["has_quorum"] for it in shell.json("partition n1").values()] == [False, False]
        assert "n3 does not respond" in shell.run("heal").stdout
    kill(shell.cluster.nodes[1:])
    shell.follow_advice(shell.run("partition leader", 1))
    with paused(shell.cluster.proxy):
        refusal = shell.run("partition leader", 1)
    shell.follow_advice(refusal)

    assert grants_a_lease(shell.json("partition leader")["majority"])


@release
def test_with_access_control_only_the_leaders_name_needs_a_token(new_shell):
    shell = new_shell()
    shell.run("start --proxied")
    with shell.client() as kv:
        kv.access.add_user("admin", roles="admin")
        token = kv.access.create_token("admin").secret
    with Client(shell.cluster.endpoints, token=token) as kv:
        until(lambda: not kv.access.status().obstacles)
        kv.access.set_mode("on")

    assert "KVRAFT_TOKEN" in shell.run("partition leader", 1).stderr
    assert [it["has_quorum"] for it in shell.json("partition n1").values()] == [False, True]
    shell.run("heal")
    assert shell.json("partition leader", KVRAFT_TOKEN=token)["majority"]["leader"]
    shell.run("heal", KVRAFT_TOKEN=token)


@release
@pytest.mark.timeout(600)
@pytest.mark.parametrize("server", TOXIPROXY_SERVERS)
def test_twenty_partitions_lose_no_write_and_the_minority_acknowledges_none(new_shell, server):
    """One client for each node appends unique words to one key, by compare-and-set."""
    shell, done, acknowledged, isolations = new_shell(3, server), threading.Event(), [], []
    shell.run("start --proxied")

    def append(node):
        with Client(node.endpoint, timeout=1) as kv:
            while not done.wait(0.05):
                word = f"{node.name}@{time.monotonic_ns()}".encode()
                with suppress(KvraftError):
                    old = kv.get("words", consistency="serializable")  # a minority serves it too
                    begun = time.monotonic()
                    kv.cas("words", old.value + b" " + word, expect_revision=old.mod_revision)
                    acknowledged.append((node.name, begun, time.monotonic(), word))

    def writers(since, before=float("inf")):
        return {name for name, begun, ended, _ in acknowledged if since < begun and ended < before}

    def await_writes(names):
        since = time.monotonic()
        until(lambda: writers(since) >= {*names})

    with shell.client() as kv, ThreadPoolExecutor(3) as pool:
        kv.put("words", "")
        clients = pool.map(append, shell.cluster.nodes)
        try:
            for _ in range(20):
                await_writes(shell.cluster.names)
                minority, majority = shell.json("partition leader").values()
                since = time.monotonic()
                assert not grants_a_lease(minority)
                await_writes(majority["nodes"])
                isolations.append((since, time.monotonic(), {*majority["nodes"]}))
                shell.run("heal")
        finally:
            done.set()
        list(clients)
        stored = kv.get("words").value.split()

    assert [it for it in isolations if writers(it[0], it[1]) != it[2]] == []
    assert {word for *_, word in acknowledged} <= {*stored}
    assert len(stored) == len({*stored})
    assert kvraft("hash", "--endpoints", shell.cluster.endpoints).exit_code == 0
