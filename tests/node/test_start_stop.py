"""Starting and stopping nodes: complete, or one line of error and nothing left."""

import json
import os
import re
import resource
import signal
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.request import urlopen

import pytest

from kvraft.cli.admin import local_cluster
from kvraft.cli.admin.local_cluster import ClusterError, LocalCluster, LocalNode
from kvraft.cli.admin.readiness import wait_until_ready
from kvraft.config.table import PORT_STEP
from kvraft.node.server import connections_allowed
from kvraft_chaos.machine import free_base_port
from kvraft_client import Client
from tests.harness.cluster import Cluster, Node
from tests.harness.commands import run_python
from tests.harness.releases import LAST_RELEASE, environment_of
from tests.harness.waiting import own_time
from tests.support.namespaces import unshared
from tests.support.processes.command_line import kvraft
from tests.support.processes.dev_clusters import kill, start

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

STOP_LIMIT_S = 6.0
STATUS_KEYS = {
    "name", "pid", "endpoint", "peer", "role", "term", "commit", "applied", "revision",
}  # fmt: skip


WITHOUT_NAME_SERVER = """
import socket, time
from kvraft.cli.main import main
known = socket.getaddrinfo
def ask(host, *rest, **named):
    return time.sleep(600) if host == "gone.example" else known(host, *rest, **named)
socket.getaddrinfo = ask
main()
"""


def refused(node: Node, *options: str, **members) -> str:
    """Return the one line of a node that does not start."""
    node.start(*options, **members)
    assert node.exit_status() == 1
    (line,) = node.log.splitlines()
    return line


def end(nodes: list[Node], number: int = signal.SIGTERM) -> list[int]:
    """Signal all at once; return the exit statuses, all within the limit."""
    begun = own_time()
    for node in nodes:
        node.send_signal(number)
    statuses = [node.exit_status() for node in nodes]
    assert own_time() - begun < STOP_LIMIT_S
    return statuses


@pytest.mark.parametrize("plane", ["client", "peer"])
def test_a_port_in_use_is_one_line_of_error(machines: Cluster, plane: str) -> None:
    node = machines.nodes[0]
    port = int((node.endpoint if plane == "client" else node.peer).rpartition(":")[2])
    with socket.create_server((local_cluster.HOST, port)):
        line = refused(node)
    assert f"cannot listen for {plane}s on 127.0.0.1:{port}: Address already in use" in line


def test_an_invalid_backup_is_one_line_of_error_with_advice(machines, tmp_path) -> None:
    rubbish = tmp_path / "rubbish"
    rubbish.write_bytes(b"no backup")
    line = refused(machines.nodes[0], "--restore", str(rubbish))

    assert "use another backup" in line
    assert "--rejoin" not in line


@pytest.mark.parametrize(
    ("file", "fact", "advice"),
    [
        ("identity", "is damaged at offset 0", "no other node has this data"),
        ("unknown", "the directory is not empty", "no other node has this data"),
        ("LOCK/file", "failed", ""),
    ],
)
def test_the_advice_for_a_single_node_does_not_depend_on_its_path(machines, file, fact, advice):
    node = machines["n1"]
    node.data = data = node.folder / "a; b --rejoin"
    (data / file).parent.mkdir(parents=True)
    (data / file).write_bytes(b"rubbish")
    found, _, advised = refused(node, peers=[node]).partition(str(data))[2].partition("; ")

    assert fact in found
    assert advised.partition(":")[0] == advice


def test_an_unknown_host_is_one_line_of_error(machines) -> None:
    options = ("--listen", "no-such-host.invalid:1")
    line = refused(machines.nodes[0], *options)
    assert "cannot listen for clients on no-such-host.invalid:1: " in line


def test_a_signal_during_the_start_ends_the_node_at_once(machines) -> None:
    machines.fork = False
    for seconds in (0.0, 0.3, 0.6):
        for node in machines:
            node.start()
        time.sleep(seconds)
        for node in machines:
            time.sleep(0.1)  # the moment in its start is what is tested
            (status,) = end([node])
            assert status in (0, -signal.SIGTERM), "the interpreter itself starts, or kvraft"


DATA_THAT_NEVER_OPENS = """
import sys
import kvraft.node.server as server
from kvraft.cli.admin.serve import main
def opens(*_):
    print("opens", flush=True)
    while True:
        pass
if sys.argv[1] == "files":
    server.open_disk = opens
else:
    server.RaftEngine.start = opens
sys.exit(main(sys.argv[2:]))
"""


@pytest.mark.parametrize("opened", ["files", "state"])
@pytest.mark.parametrize("first", [False, True])
@pytest.mark.tier("release")
def test_a_signal_ends_a_node_that_still_opens_its_data(machines, opened, first) -> None:
    """Also a container's first process, for which the system ignores what it does not handle."""
    apart = unshared("--pid", "--fork", "--kill-child") if first else []
    (node, *_), peers = machines.nodes, [f"{n.name}={n.peer}" for n in machines.nodes]
    flags = ["--name", node.name, "--data-dir", str(node.data), "--listen", node.endpoint]
    words = [
        sys.executable,
        "-c",
        DATA_THAT_NEVER_OPENS,
        opened,
        *flags,
        "--peers",
        ",".join(peers),
    ]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen([*apart, *words], **pipes) as process:
        assert process.stdout.readline() == "opens\n"
        number = process.pid
        if first:
            number = int(Path(f"/proc/{number}/task/{number}/children").read_text())
        os.kill(number, signal.SIGTERM)
        assert process.communicate(timeout=60.0)[1].endswith("stopped by a signal during startup\n")
        assert process.returncode == 0


def test_clients_do_not_use_up_the_files_that_a_node_needs(dev_cluster) -> None:
    """A snapshot, or a new segment of the log, for which none is left ends the node."""
    limited = ["sh", "-c", 'ulimit -S -n 200 && exec "$@"', "sh"]  # this process may have more open
    where = ["--dir", dev_cluster.directory, "--base-port", str(dev_cluster.nodes[0].client_port)]
    command = [sys.executable, "-m", "kvraft", "cluster", "start", *where]
    subprocess.run([*limited, *command], check=True, capture_output=True, timeout=120.0)
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    allowed = {resource.prlimit(node.pid(), resource.RLIMIT_NOFILE) for node in dev_cluster.nodes}
    assert allowed == {(min(hard, 1 << 16), hard)}


@pytest.mark.parametrize(
    ("files", "listeners", "clients"),
    [
        (1_024, 1, 896),
        (1_024, 2, 448),
        (200, 1, 100),
        (1 << 20, 1, 130_944),
        (resource.RLIM_INFINITY, 1, 130_944),
    ],
)
def test_some_file_descriptors_are_reserved_for_the_node(
    monkeypatch, files, listeners, clients
) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (files, files))
    assert connections_allowed(listeners) == clients


def test_a_leader_without_a_quorum_ends_soon(cluster: Cluster) -> None:
    leader = cluster.leader()
    cluster.kill(node for node in cluster if node is not leader)
    assert end([leader]) == [0]


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_stopping_all_nodes_at_once_takes_little_time(cluster: Cluster, number: int) -> None:
    assert end(cluster.nodes, number) == [0, 0, 0]


def test_shutdown_does_not_wait_for_the_name_server(machines) -> None:
    node = machines["n1"]
    node.command = [sys.executable, "-c", WITHOUT_NAME_SERVER, "serve"]
    machines["n2"].relay = "gone.example:1"
    node.start()
    node.logged("gone.example")
    assert node.stop() == 0


@pytest.mark.parametrize("nohup", [False, True])
@pytest.mark.tier("release")
def test_closing_the_terminal_stops_a_node_gracefully_or_not_at_all(machines, nohup) -> None:
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN if nohup else signal.SIG_DFL)
    try:
        machines.start()
    finally:
        signal.signal(signal.SIGHUP, before)
    if not nohup:
        assert end(machines.nodes, signal.SIGHUP) == [0, 0, 0]
        return
    for node in machines:
        node.send_signal(signal.SIGHUP)
    with Client(machines.endpoints, timeout=30.0) as client:
        client.put("k", b"v")
    assert machines.running == machines.nodes


def test_a_second_start_starts_only_the_missing_nodes(dev_cluster) -> None:
    start(cluster := dev_cluster)
    before = [node.pid() for node in cluster.nodes]
    assert local_cluster.start(cluster) == []
    kill([cluster.nodes[1]])
    start(cluster)

    after = [node.pid() for node in cluster.nodes]
    assert (after[0], after[2]) == (before[0], before[2])
    assert after[1] not in (None, before[1])


@pytest.mark.tier("release")
def test_two_simultaneous_starts_create_one_cluster(dev_cluster: LocalCluster) -> None:
    with ThreadPoolExecutor(4) as pool:
        tries = [pool.submit(local_cluster.start, dev_cluster) for _ in range(4)]
    started = [node for one in tries if one.exception() is None for node in one.result()]
    assert sorted(node.name for node in started) == ["n1", "n2", "n3"]
    assert all(isinstance(one.exception(), ClusterError | None) for one in tries)

    wait_until_ready(dev_cluster, started)


@pytest.mark.tier("release")
def test_a_start_that_gives_up_on_stalled_nodes_names_its_time_limit(dev_cluster) -> None:
    nodes = local_cluster.start(dev_cluster)
    for node in nodes:
        os.kill(node.pid(), signal.SIGSTOP)
    try:
        with pytest.raises(ClusterError, match=r"^n1 is not ready after 0.5 s without progress"):
            wait_until_ready(dev_cluster, [], timeout_s=0.5)
    finally:
        kill(nodes)


@pytest.mark.tier("release")
def test_two_clusters_on_the_same_ports_are_not_mixed(tmp_path) -> None:
    base = str(free_base_port(3, PORT_STEP))

    def begin(name: str) -> subprocess.CompletedProcess[str]:
        words = "cluster", "start", "--dir", name, "--base-port", base
        return run_python("-m", "kvraft", *words, cwd=tmp_path, timeout=60)

    try:
        with ThreadPoolExecutor(2) as pool:
            first, second = sorted(pool.map(begin, "ab"), key=lambda ended: ended.returncode)
        assert (first.returncode, second.returncode) == (0, 1)
        assert f"port {base} is in use by the cluster in {tmp_path}/" in second.stderr
        assert f"to stop it: kvraft cluster stop --dir {tmp_path}/" in second.stderr
    finally:
        for name in "ab":
            kvraft("cluster", "stop", "--dir", name, folder=tmp_path)


def test_a_local_cluster_ignores_the_settings_of_another_node(dev_cluster, monkeypatch):
    """They are exported where a node runs as a service or in a container."""
    monkeypatch.setenv("KVRAFT_DIAL", "n2=127.0.0.1:1")
    monkeypatch.setenv("KVRAFT_RESTORE", "/backups/of-the-service")

    start(dev_cluster)

    assert all(node.pid() for node in dev_cluster.nodes)


def test_a_stop_does_not_stop_nodes_that_were_started_meanwhile(tmp_path, monkeypatch) -> None:
    pids = iter([1 << 30, 1, 1, 1])
    monkeypatch.setattr(LocalNode, "pid", lambda _node: next(pids))
    monkeypatch.setattr(local_cluster, "STOP_WAIT_S", 0.0)
    node = local_cluster.describe(tmp_path, 3, None).nodes[0]
    assert local_cluster.stop([node]) == ["n1"]


@pytest.mark.parametrize(("nodes", "port"), [(0, None), (None, 0)])
def test_zero_nodes_and_port_zero_are_refused(tmp_path, nodes, port) -> None:
    with pytest.raises(ClusterError, match="got 0"):
        local_cluster.describe(tmp_path, nodes, port)


def test_a_process_with_a_reused_pid_is_not_taken_for_the_node(dev_cluster, machines) -> None:
    """Not even that of a node of the same name, elsewhere."""
    node, process = dev_cluster.nodes[0], machines["n1"]
    elsewhere = local_cluster.describe(machines.folder, 3, 20_001).nodes[0]
    node.directory.mkdir(parents=True)
    process.start()
    for pid in (process.pid, os.getpid(), 1, 1 << 30):
        (node.directory / "pid").write_text(str(pid))
        assert node.pid() is None
    (elsewhere.directory / "pid").write_text(str(process.pid))
    assert elsewhere.pid() == process.pid
    process.kill()
    assert elsewhere.pid() is None


def test_a_port_used_by_another_program_stops_the_start(dev_cluster: LocalCluster) -> None:
    last = dev_cluster.nodes[2]
    with (
        socket.create_server((local_cluster.HOST, last.peer_port)),
        pytest.raises(ClusterError, match=f"port {last.peer_port} is in use by another program"),
    ):
        local_cluster.start(dev_cluster)
    assert not dev_cluster.directory.exists()


@pytest.mark.tier("release")
def test_a_failed_start_leaves_usable_nodes_or_none(dev_cluster) -> None:
    start(dev_cluster)  # a cluster begins with all of its members
    for number, left in ((1, [True, False, True]), (0, [False, False, False])):
        local_cluster.stop(list(dev_cluster.nodes))
        bad = dev_cluster.nodes[number]
        (bad.data / "identity").write_bytes(b"damaged")
        with pytest.raises(ClusterError, match=rf"{bad.name} exited: .*/identity"):
            start(dev_cluster)
        assert [node.pid() is not None for node in dev_cluster.nodes] == left


def test_the_cluster_command_in_a_folder_with_spaces(tmp_path, monkeypatch) -> None:
    """From a relative path, and stopped from elsewhere."""
    monkeypatch.setattr(local_cluster, "HTTP_WAIT_S", 60.0)  # a slow n1 would be passed over
    home = tmp_path / "a folder"
    home.mkdir()
    base = str(free_base_port(3, PORT_STEP))
    try:
        begun = kvraft("cluster", "start", "--dir", "my cluster", "--base-port", base, folder=home)
        assert begun.exit_code == 0, begun.stderr
        console = f"http://127.0.0.1:{int(base) + 2}/"
        assert f"console   {console}\n" in begun.stderr
        assert f"export KVRAFT_ENDPOINTS=127.0.0.1:{base}," in begun.stderr
        with urlopen(console) as page:
            assert b"<title>kvraft</title>" in page.read()
        again = kvraft("cluster", "start", "--dir", "my cluster", folder=home)
        assert "all nodes were running" in again.stderr
        elsewhere = str(home / "my cluster")
        shown = kvraft("cluster", "status", "--dir", elsewhere, "-o", "json", folder=tmp_path)
        (first, *_) = nodes = json.loads(shown.stdout)["nodes"]
        assert [set(node) for node in nodes] == [STATUS_KEYS] * 3
        assert [node["name"] for node in nodes] == ["n1", "n2", "n3"]
        assert {type(node["pid"]) for node in nodes} == {int}

        os.kill(first["pid"], signal.SIGKILL)
        os.waitpid(first["pid"], 0)
        shown = kvraft("cluster", "status", "--dir", elsewhere, "-o", "json", folder=tmp_path)
        first = json.loads(shown.stdout)["nodes"][0]
        assert set(first) == STATUS_KEYS
        assert (first["pid"], first["role"], first["revision"]) == (None, None, None)
        assert kvraft("cluster", "status", "-o", "yaml", folder=home).exit_code == 1
    finally:
        ended = kvraft("cluster", "stop", "--dir", str(home / "my cluster"), folder=tmp_path)
    assert re.search("stopped n2, n3", ended.stderr)


def test_a_cluster_bootstraps_from_a_backup(dev_cluster, tmp_path) -> None:
    start(cluster := dev_cluster)
    backup = tmp_path / "backup.kvraft"
    with Client(cluster.endpoints, timeout=20.0) as client:
        client.put("k", b"v")
        client.snapshot(backup)
    with pytest.raises(ClusterError, match=r"--restore creates a new cluster.*already exists"):
        local_cluster.restore(cluster, backup)
    with pytest.raises(ClusterError, match="there is no file"):
        local_cluster.restore(cluster, tmp_path / "none")
    local_cluster.stop(list(cluster.nodes))

    base = str(free_base_port(3, PORT_STEP))
    words = ("cluster", "start", "--dir", "new", "--base-port", base, "--restore", str(backup))
    try:
        begun = kvraft(*words, folder=tmp_path)
        assert begun.exit_code == 0, begun.stderr
        with Client(f"127.0.0.1:{base}", timeout=10.0) as client:
            assert client.get("k").value == b"v"
    finally:
        kvraft("cluster", "stop", "--dir", "new", folder=tmp_path)


def test_start_names_the_nodes_of_another_release_and_ignores_local_modules(tmp_path) -> None:
    (tmp_path / "secrets.py").write_text("raise SystemExit('imported from the current directory')")
    start = "start", "--nodes=1", f"--base-port={free_base_port(1, PORT_STEP)}"

    def cluster(*words, **options):
        done = run_python("-P", "-m", "kvraft", "cluster", *words, cwd=tmp_path, **options)
        assert done.returncode == 0, done.stderr
        return done.stderr

    try:
        cluster(*start, env=environment_of(LAST_RELEASE))
        assert "another release" in cluster(*start)
        cluster("stop")
        assert "another release" not in cluster(*start) + cluster(*start)
    finally:
        cluster("stop")
