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
from command_line import kvraft
from own_time import own_time
from processes import kill, serve, start

from kvraft.cli.admin import local_cluster
from kvraft.cli.admin.local_cluster import ClusterError, LocalCluster, LocalNode
from kvraft.cli.admin.readiness import wait_until_ready
from kvraft.config import PORT_STEP
from kvraft.node.server import connections_allowed
from kvraft_chaos.machine import free_base_port
from kvraft_client import Client

pytestmark = pytest.mark.slow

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


def refused(process: "subprocess.Popen[str]") -> str:
    """Return the one line of a node that does not start."""
    _, log = process.communicate(timeout=60.0)
    assert process.returncode == 1
    assert len(log.splitlines()) == 1, log
    return log


def leader(cluster: LocalCluster) -> int:
    with Client(cluster.endpoints, timeout=5.0) as client:
        while True:  # where the machine halts, nobody leads for a moment
            for at, node in enumerate(client.status()):
                if node.role == "leader":
                    return at


def end(pids: list[int], number: int = signal.SIGTERM) -> list[int]:
    """Signal all at once; return the exit statuses, all within the limit."""
    begun = own_time()
    for pid in pids:
        os.kill(pid, number)
    statuses = [os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) for pid in pids]
    assert own_time() - begun < STOP_LIMIT_S
    return statuses


@pytest.mark.parametrize("plane", ["client", "peer"])
def test_a_port_in_use_is_one_line_of_error(idle_cluster: LocalCluster, plane: str) -> None:
    node = idle_cluster.nodes[0]
    port = node.client_port if plane == "client" else node.peer_port
    with socket.create_server((local_cluster.HOST, port)):
        line = refused(serve(idle_cluster, node))
    assert f"cannot listen for {plane}s on 127.0.0.1:{port}: Address already in use" in line


def test_an_invalid_backup_is_one_line_of_error_with_advice(idle_cluster, tmp_path) -> None:
    rubbish = tmp_path / "rubbish"
    rubbish.write_bytes(b"no backup")
    line = refused(serve(idle_cluster, idle_cluster.nodes[0], "--restore", str(rubbish)))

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
def test_the_advice_for_a_single_node_does_not_depend_on_its_path(tmp_path, file, fact, advice):
    data = tmp_path / "a; b --rejoin"
    (data / file).parent.mkdir(parents=True)
    (data / file).write_bytes(b"rubbish")
    command = [sys.executable, "-m", "kvraft", "serve", "--single", "--name", "n1"]
    process = subprocess.Popen([*command, "--data-dir", data], stderr=subprocess.PIPE, text=True)
    found, _, advised = refused(process).partition(str(data))[2].partition("; ")

    assert fact in found
    assert advised.partition(":")[0] == advice


def test_an_unknown_host_is_one_line_of_error(idle_cluster) -> None:
    options = ("--listen", "no-such-host.invalid:1")
    line = refused(serve(idle_cluster, idle_cluster.nodes[0], *options))
    assert "cannot listen for clients on no-such-host.invalid:1: " in line


def test_a_signal_during_the_start_ends_the_node_at_once(idle_cluster, monkeypatch) -> None:
    monkeypatch.setattr(local_cluster, "subprocess", subprocess)  # new processes, no forks
    for seconds in (0.0, 0.3, 0.6):
        local_cluster.start(idle_cluster)
        time.sleep(seconds)
        for node in idle_cluster.nodes:
            time.sleep(0.1)  # the moment in its start is what is tested
            (status,) = end([node.pid()])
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
def test_a_signal_ends_a_node_that_still_opens_its_data(idle_cluster, opened, first) -> None:
    """Also a container's first process, for which the system ignores what it does not handle."""
    apart = ["unshare", "--pid", "--fork", "--kill-child"] if first else []
    if first and subprocess.run(["sh", "-c", f"{' '.join(apart)} true"], check=False).returncode:
        pytest.skip("this user may not make a namespace for processes")
    (node, *_), peers = idle_cluster.nodes, [f"{n.name}={n.peer}" for n in idle_cluster.nodes]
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


def test_clients_do_not_use_up_the_files_that_a_node_needs(idle_cluster) -> None:
    """A snapshot, or a new segment of the log, for which none is left ends the node."""
    limited = ["sh", "-c", 'ulimit -S -n 200 && exec "$@"', "sh"]  # this process may have more open
    where = ["--dir", idle_cluster.directory, "--base-port", str(idle_cluster.nodes[0].client_port)]
    command = [sys.executable, "-m", "kvraft", "cluster", "start", *where]
    subprocess.run([*limited, *command], check=True, capture_output=True, timeout=120.0)
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    allowed = {resource.prlimit(node.pid(), resource.RLIMIT_NOFILE) for node in idle_cluster.nodes}
    assert allowed == {(min(hard, 1 << 16), hard)}


@pytest.mark.parametrize(
    ("files", "listeners", "clients"),
    [(1_024, 1, 896), (1_024, 2, 448), (200, 1, 100), (1 << 20, 1, 65_408), (-1, 1, 65_408)],
)
def test_some_file_descriptors_are_reserved_for_the_node(
    monkeypatch, files, listeners, clients
) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (files, files))
    assert connections_allowed(listeners) == clients


def test_a_leader_without_a_quorum_ends_soon(cluster: LocalCluster) -> None:
    at = leader(cluster)
    kill([node for number, node in enumerate(cluster.nodes) if number != at])
    assert end([cluster.nodes[at].pid()]) == [0]


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_stopping_all_nodes_at_once_takes_little_time(cluster: LocalCluster, number: int) -> None:
    assert end([node.pid() for node in cluster.nodes], number) == [0, 0, 0]


def test_shutdown_does_not_wait_for_the_name_server(idle_cluster, tmp_path) -> None:
    one, two, three = idle_cluster.nodes
    peers = f"{one.name}={one.peer},{two.name}=gone.example:1,{three.name}={three.peer}"
    options = ("--name", one.name, "--listen", one.endpoint, "--peers", peers)
    words = [sys.executable, "-c", WITHOUT_NAME_SERVER, "serve", "--data-dir", tmp_path / "data"]
    with subprocess.Popen([*words, *options], stderr=subprocess.PIPE, text=True) as node:
        try:
            assert any("gone.example" in line for line in node.stderr), "it is being looked up"
            node.terminate()
            assert node.wait(timeout=60.0) == 0
        finally:
            node.kill()


@pytest.mark.parametrize("nohup", [False, True])
def test_closing_the_terminal_stops_a_node_gracefully_or_not_at_all(idle_cluster, nohup) -> None:
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN if nohup else signal.SIG_DFL)
    try:
        start(idle_cluster)
    finally:
        signal.signal(signal.SIGHUP, before)
    pids = [node.pid() for node in idle_cluster.nodes]
    if not nohup:
        assert end(pids, signal.SIGHUP) == [0, 0, 0]
        return
    for pid in pids:
        os.kill(pid, signal.SIGHUP)
    with Client(idle_cluster.endpoints, timeout=30.0) as client:
        client.put("k", b"v")
    assert [node.pid() for node in idle_cluster.nodes] == pids


def test_a_second_start_starts_only_the_missing_nodes(cluster: LocalCluster) -> None:
    before = [node.pid() for node in cluster.nodes]
    assert local_cluster.start(cluster) == []
    kill([cluster.nodes[1]])
    start(cluster)

    after = [node.pid() for node in cluster.nodes]
    assert (after[0], after[2]) == (before[0], before[2])
    assert after[1] not in (None, before[1])


def test_two_simultaneous_starts_create_one_cluster(idle_cluster: LocalCluster) -> None:
    with ThreadPoolExecutor(4) as pool:
        tries = [pool.submit(local_cluster.start, idle_cluster) for _ in range(4)]
    started = [node for one in tries if one.exception() is None for node in one.result()]
    assert sorted(node.name for node in started) == ["n1", "n2", "n3"]
    assert all(isinstance(one.exception(), ClusterError | None) for one in tries)

    wait_until_ready(idle_cluster, started)


def test_two_clusters_on_the_same_ports_are_not_mixed(tmp_path) -> None:
    base = str(free_base_port(3, PORT_STEP))

    def begin(name: str) -> "subprocess.CompletedProcess[str]":
        words = "cluster", "start", "--dir", name, "--base-port", base
        return subprocess.run(
            [sys.executable, "-m", "kvraft", *words],
            check=False, cwd=tmp_path, capture_output=True, text=True, timeout=60,
        )  # fmt: skip

    try:
        with ThreadPoolExecutor(2) as pool:
            first, second = sorted(pool.map(begin, "ab"), key=lambda ended: ended.returncode)
        assert (first.returncode, second.returncode) == (0, 1)
        assert f"port {base} is in use by the cluster in {tmp_path}/" in second.stderr
        assert f"to stop it: kvraft cluster stop --dir {tmp_path}/" in second.stderr
    finally:
        for name in "ab":
            kvraft("cluster", "stop", "--dir", name, folder=tmp_path)


def test_a_local_cluster_ignores_the_settings_of_another_node(idle_cluster, monkeypatch):
    """They are exported where a node runs as a service or in a container."""
    monkeypatch.setenv("KVRAFT_DIAL", "n2=127.0.0.1:1")
    monkeypatch.setenv("KVRAFT_RESTORE", "/backups/of-the-service")

    start(idle_cluster)

    assert all(node.pid() for node in idle_cluster.nodes)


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


def test_a_process_with_a_reused_pid_is_not_taken_for_the_node(idle_cluster, tmp_path) -> None:
    """Not even that of a node of the same name, elsewhere."""
    node, elsewhere = idle_cluster.nodes[0], local_cluster.describe(tmp_path / "b", 3, 20_001)
    node.directory.mkdir(parents=True)
    process = serve(idle_cluster, node, data_dir=elsewhere.nodes[0].data)
    try:
        for pid in (process.pid, os.getpid(), 1, 1 << 30):
            (node.directory / "pid").write_text(str(pid))
            assert node.pid() is None
        elsewhere.nodes[0].directory.mkdir(parents=True, exist_ok=True)
        (elsewhere.nodes[0].directory / "pid").write_text(str(process.pid))
        assert elsewhere.nodes[0].pid() == process.pid
    finally:
        process.kill()
        process.communicate()
    assert elsewhere.nodes[0].pid() is None


def test_a_port_used_by_another_program_stops_the_start(idle_cluster: LocalCluster) -> None:
    last = idle_cluster.nodes[2]
    with (
        socket.create_server((local_cluster.HOST, last.peer_port)),
        pytest.raises(ClusterError, match=f"port {last.peer_port} is in use by another program"),
    ):
        local_cluster.start(idle_cluster)
    assert not idle_cluster.directory.exists()


def test_a_failed_start_leaves_usable_nodes_or_none(idle_cluster) -> None:
    start(idle_cluster)  # a cluster begins with all of its members
    for number, left in ((1, [True, False, True]), (0, [False, False, False])):
        local_cluster.stop(list(idle_cluster.nodes))
        bad = idle_cluster.nodes[number]
        (bad.data / "identity").write_bytes(b"damaged")
        with pytest.raises(ClusterError, match=rf"{bad.name} exited: .*/identity"):
            start(idle_cluster)
        assert [node.pid() is not None for node in idle_cluster.nodes] == left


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


def test_a_cluster_begins_from_a_backup(cluster, tmp_path) -> None:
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
