"""A cluster of real processes for tests and benchmarks: this code, a release, or etcd.

    with Cluster(tmp_path, release="1.0") as cluster:
        cluster.start()
        leader = cluster.leader()
        leader.kill()
        leader.release = None  # this code
        cluster.start()

No node outlives the block, or the process that entered it.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any, ClassVar, NamedTuple, Self

import grpc

from kvraft.etcd import cluster_pb2, cluster_pb2_grpc
from kvraft.node.file_system import volatile_storage
from kvraft_chaos.cluster.local import HOST, KVRAFT, LAST_LINES
from kvraft_chaos.cluster.observer import CHANNEL_OPTIONS, NodeClient, NodeError
from kvraft_chaos.machine import ProcessReaper, free_ports
from kvraft_client import Client, NodeStatus
from tests.harness.forking import ForkedNode
from tests.harness.releases import environment_of, python_of
from tests.harness.waiting import LIMIT_S, until

PROBE_S = 2.0
"""Timeout of one poll. etcd can lose a read that arrives while it starts."""
FOREIGN_VARIABLES = re.compile(r"(ETCD|KVRAFT_).*|.*_proxy", re.IGNORECASE)
"""The user's own settings, which nodes do not inherit."""
MAY_SET_REJOIN = ("--rejoin", "--join", "--config")


class Tls(NamedTuple):
    """The files of the client port. Clients need a certificate of the same authority."""

    ca: Path
    cert: Path
    key: Path


class Node:
    """A machine with addresses, a data directory, a log, and at most one kvraft process.

    A change of an attribute takes effect at the next start.
    """

    LEADER_METRIC = "kvraft_is_leader"

    def __init__(self, cluster: Cluster, folder: Path, name: str) -> None:
        self._cluster, self.name = cluster, name
        folder.mkdir(parents=True)
        self.folder, self.data, self.log_file = folder, folder / "data", folder / "log"
        self.log_file.touch()
        addresses = (f"{HOST}:{port}" for port in free_ports(4))
        self.endpoint, self.peer, self.http, self.metrics = addresses
        self.relay: str | None = None
        """The address that the other members dial instead of `peer`."""
        self.release, self.command = cluster.release, cluster.command
        self.options, self.environment = list(cluster.options), dict(cluster.environment)
        self._process: subprocess.Popen[bytes] | ForkedNode | None = None
        self._is_wiped = False
        self.should_run = False
        """Whether the node was started, and its exit was neither requested nor awaited."""

    def __repr__(self) -> str:
        return f"<node {self.name} at {self.endpoint}>"

    def start(self, *options: str, peers: Iterable[Node] | None = None) -> None:
        """Start as one of the initial members, or of `peers`, without waiting until it is ready."""
        self.serve(*self._membership(list(peers or self._cluster.initial)), *options)
        self._is_wiped = False

    def join(self, member: Node, *options: str) -> None:
        """Start as a member that was added to the cluster of `member`."""
        self.serve("--join", member.peer, *options)

    def serve(self, *options: str) -> None:
        """Start without any option that names the members.

        Empty nodes bootstrap by themselves, unless an option can set `rejoin`.
        """
        own = ["--name", self.name, "--data-dir", str(self.data), *self._listeners()]
        words = [*own, *self.options, *options]
        self.run(*words, bootstraps=not any(word.startswith(MAY_SET_REJOIN) for word in words))

    def run(self, *options: str, bootstraps: bool = False) -> None:
        """Start with only these options, for a node that has its settings elsewhere."""
        assert not self.is_running, f"{self.name} is already running"
        command = [*self.command, *options]
        inherited: Mapping[str, str] = os.environ
        if self.release is not None:
            inherited = environment_of(self.release, old=self._cluster.old_python)
            python = str(python_of(self.release, old=self._cluster.old_python))
            command = [python if word == sys.executable else word for word in command]
        env = {name: inherited[name] for name in inherited if not FOREIGN_VARIABLES.fullmatch(name)}
        if bootstraps:
            env["KVRAFT_REJOIN"] = "false"  # releases before 0.3 have no flag for false
        elif self.release is None and volatile_storage(self.data):
            env["KVRAFT_DISPOSABLE_DATA"] = "true"
        env |= self.environment
        with self.log_file.open("ab") as log:
            if (
                self._cluster.fork
                and tuple(command[: len(KVRAFT)]) == tuple(self.command) == KVRAFT
            ):
                self._process = ForkedNode(command, env, log)
            else:
                # Linux shares the processors between sessions, so each node gets its own.
                self._process = subprocess.Popen(
                    command,
                    env=env,
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    start_new_session=True,
                )
        self._cluster.reaper.watch(self.pid)
        self.should_run = True

    def _membership(self, peers: list[Node]) -> list[str]:
        if peers == [self]:
            return ["--single"]
        members = ",".join(f"{each.name}={each.relay or each.peer}" for each in peers)
        return ["--peers", members, *(["--rejoin"] if self._is_wiped else [])]

    def _listeners(self) -> list[str]:
        options = ["--listen", self.endpoint, "--peer-listen", self.peer]
        if self._cluster.has_http:
            options += ["--http-listen", self.http]
        if self._cluster.has_metrics:
            options += ["--metrics-listen", self.metrics]
        if tls := self._cluster.tls:
            options += [f"--client-tls-{name}={file}" for name, file in tls._asdict().items()]
        return options

    @property
    def is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    @property
    def pid(self) -> int:
        """The ID of the latest process."""
        assert self._process is not None, f"{self.name} was never started"
        return self._process.pid

    def send_signal(self, number: int) -> None:
        """Send a signal if the node is running, and return at once."""
        self.should_run &= number not in (signal.SIGTERM, signal.SIGKILL)
        if self._process is not None:
            self._process.send_signal(number)

    def exit_status(self) -> int:
        """Wait until the process has exited, and return its status."""
        self.should_run = False
        until(lambda: not self.is_running, self._cluster.limit_s, f"{self.name} exits")
        assert self._process is not None
        assert self._process.returncode is not None
        return self._process.returncode

    def stop(self) -> int:
        """Stop the node gracefully, and return its exit status."""
        self.send_signal(signal.SIGTERM)
        return self.exit_status()

    def kill(self) -> None:
        """Send SIGKILL if the node is running, and wait until it has exited."""
        self._cluster.kill([self])

    def pause(self) -> None:
        """Suspend the process, and wait until it has stopped."""
        self.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def resume(self) -> None:
        self.send_signal(signal.SIGCONT)

    def wipe(self) -> None:
        """Delete a stopped node's data. Its next `start` copies the data from the leader."""
        assert not self.is_running, f"{self.name} is running"
        shutil.rmtree(self.data)
        self._is_wiped = True

    def copy_to(self, other: Node) -> None:
        """Copy the data directory at one moment, like a snapshot of its volume."""
        shutil.rmtree(other.data, ignore_errors=True)
        if self.is_running:
            self.pause()
        shutil.copytree(self.data, other.data)
        self.resume()

    @property
    def log(self) -> str:
        """The output of all the node's processes so far."""
        return self.log_file.read_text(errors="replace")

    def logged(self, *words: str) -> str:
        """Wait for a log line that contains all these words, and return the last such line."""

        def lines() -> list[str]:
            return [line for line in self.log.splitlines() if all(it in line for it in words)]

        return until(lines, self._cluster.limit_s, f"{self.name} logs {words}")[-1]

    def client(self, timeout: float = LIMIT_S, **options: Any) -> Client:
        """Return a client that is given only this node's endpoint."""
        return Client(self.endpoint, timeout=timeout, **options)

    def status(self) -> NodeStatus:
        """Return the node's status, whose `error` is set if the node does not respond."""
        with self.client() as kv:
            return kv.status(timeout=PROBE_S)[0]

    def metric(self, name: str) -> float | None:
        """Return a sample by its full name and labels, or None if the node does not report it."""
        found = re.search(rf"^{re.escape(name)} (.+)$", self._page("/metrics"), re.MULTILINE)
        return float(found[1]) if found else None

    def is_ready(self) -> bool:
        """Return whether the node serves linearizable reads. Fail if it has exited."""
        assert self.is_running, f"{self.name} is not running"
        if self._cluster.has_metrics:
            return bool(self._page("/readyz"))
        return self._probe(lambda client: client.get("ready", PROBE_S))

    def is_leader(self) -> bool:
        if self._cluster.has_metrics:
            return self.metric(self.LEADER_METRIC) == 1
        return self._probe(lambda client: client.status(PROBE_S).leads)

    def _probe(self, call: Callable[[NodeClient], object]) -> bool:
        with NodeClient(self.name, self.endpoint) as client, suppress(NodeError):
            return bool(call(client))
        return False

    def _page(self, path: str) -> str:
        """Return the body of a successful response of the metrics port, or an empty string."""
        connection = HTTPConnection(self.metrics, timeout=PROBE_S)
        with closing(connection), suppress(OSError, HTTPException):
            connection.request("GET", path)
            with connection.getresponse() as response:
                return response.read().decode() if response.status == 200 else ""
        return ""


class _EtcdNode(Node):
    LEADER_METRIC = "etcd_server_is_leader"

    def is_ready(self) -> bool:
        """Ask etcd 3.4 for /health, because that release has no /readyz."""
        if super().is_ready():
            return True
        return 'server_version="3.4.' in self._page("/metrics") and bool(self._page("/health"))

    def _membership(self, peers: list[Node]) -> list[str]:
        members = ",".join(f"{each.name}=http://{each.relay or each.peer}" for each in peers)
        state = "existing" if self._is_wiped else "new"
        return [f"--initial-cluster={members}", f"--initial-cluster-state={state}"]

    def _listeners(self) -> list[str]:
        tls = self._cluster.tls
        url = f"{'https' if tls else 'http'}://{self.endpoint}"
        options = [f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
        options += [f"--listen-peer-urls=http://{self.peer}", "--log-level=error"]
        options += [f"--initial-advertise-peer-urls=http://{self.relay or self.peer}"]
        options += [f"--listen-metrics-urls=http://{self.metrics}"]
        if tls:
            options += [f"--trusted-ca-file={tls.ca}", "--client-cert-auth"]
            options += [f"--cert-file={tls.cert}", f"--key-file={tls.key}"]
        return options

    def wipe(self) -> None:
        """Also replace the member, because etcd does not accept a member that has lost its data."""
        super().wipe()

        def response(method: Callable[..., Any], request: object) -> Any:
            with suppress(grpc.RpcError):  # until the members have been connected for five seconds
                return method(request, timeout=LIMIT_S)

        with grpc.insecure_channel(self._cluster.leader().endpoint, CHANNEL_OPTIONS) as channel:
            stub = cluster_pb2_grpc.ClusterStub(channel)
            members = stub.MemberList(cluster_pb2.MemberListRequest(), timeout=LIMIT_S).members
            (old,) = (each for each in members if each.name == self.name)
            until(lambda: response(stub.MemberRemove, cluster_pb2.MemberRemoveRequest(ID=old.ID)))
            new = cluster_pb2.MemberAddRequest(peerURLs=old.peerURLs)
            until(lambda: response(stub.MemberAdd, new))


class Cluster:
    """Nodes named n1, n2 and so on, which are found by name or position: `cluster["n1"]`."""

    open: ClassVar[list[Cluster]] = []
    """The clusters whose block is running. The report of a failed test shows their logs."""

    def __init__(
        self,
        folder: Path | None = None,
        size: int = 3,
        *,
        release: str | None = None,
        old_python: bool = False,
        etcd: Path | None = None,
        options: Sequence[str] = (),
        environment: Mapping[str, str] | None = None,
        command: Sequence[str] = KVRAFT,
        http: bool = False,
        metrics: bool = False,
        tls: Tls | None = None,
        fork: bool = True,
        limit_s: float = LIMIT_S,
    ) -> None:
        """Choose the nodes' addresses and directories, without starting any node.

        Args:
            folder: The parent of the nodes' folders. The default is a temporary folder, which is
                deleted at the end, except for the logs of a failure.
            size: The number of initial members.
            release: The release that the nodes run instead of this code.
            old_python: Whether nodes of a release run on Python 3.11, even if they need not.
            etcd: The etcd program that the nodes run instead of kvraft.
            options: More options for every node.
            environment: More environment variables for every node.
            command: The replacement for `python -m kvraft serve`.
            http: Whether nodes serve HTTP, at `Node.http`.
            metrics: Whether nodes serve `Node.metrics`. Readiness and leadership are then polled
                there, which needs no credential. `etcd` and `tls` imply it.
            tls: The TLS files of the client ports.
            fork: Whether to start nodes cheaply. Turn it off to measure memory or startup time.
            limit_s: The limit of each wait.
        """
        self._is_temporary = folder is None
        self.folder = folder or Path(tempfile.mkdtemp(prefix="kvraft-cluster-"))
        self.release, self.old_python, self.is_etcd = release, old_python, etcd is not None
        self.command = (str(etcd),) if etcd else command
        self.options, self.environment = options, environment or {}
        self.has_http, self.has_metrics, self.tls = http, bool(metrics or etcd or tls), tls
        self.fork, self.limit_s = fork and sys.platform == "linux", limit_s
        self.allows_tracebacks = False
        """Whether a node may log an exception without failing the block."""
        self._nodes: dict[str, Node] = {}
        self.initial = [self.add(f"n{number + 1}") for number in range(size)]

    def __enter__(self) -> Self:
        self.reaper = ProcessReaper()
        """Kills the nodes, and any other process that it is told to watch."""
        if self._is_temporary:
            self.reaper.watch_folder(self.folder)
        self.open.append(self)
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        self.open.remove(self)
        with closing(self.reaper):
            self.kill()
        crashed = [node for node in self if not self.allows_tracebacks and "Traceback" in node.log]
        has_failed = bool(crashed) or not isinstance(error, KeyboardInterrupt | None)
        if self._is_temporary:
            for folder in [node.data for node in self] if has_failed else [self.folder]:
                shutil.rmtree(folder, ignore_errors=True)
        if error is None:
            assert not crashed, f"{crashed[0].log_file} has an exception:\n{crashed[0].log}"
        elif has_failed:
            error.add_note(self.log_tails())

    def __iter__(self) -> Iterator[Node]:
        return iter(self.nodes)

    def __len__(self) -> int:
        return len(self._nodes)

    def __getitem__(self, key: str | int) -> Node:
        return self._nodes[key] if isinstance(key, str) else self.nodes[key]

    @property
    def nodes(self) -> list[Node]:
        return list(self._nodes.values())

    @property
    def running(self) -> list[Node]:
        return [node for node in self if node.is_running]

    @property
    def endpoints(self) -> str:
        """The client addresses of all nodes, separated by commas."""
        return ",".join(node.endpoint for node in self)

    def of(self, keys: str) -> list[Node]:
        """Return the nodes of a list such as "n1 n3"."""
        return [self[key] for key in keys.split()]

    def add(self, key: str, name: str | None = None) -> Node:
        """Set up a machine that is no initial member. Its node is called `name`, or else `key`."""
        kind = _EtcdNode if self.is_etcd else Node
        self._nodes[key] = kind(self, self.folder / key, name or key)
        return self[key]

    def start(self, *options: str) -> Self:
        """Start the initial members that are not running, and wait until all of them are ready."""
        for node in self.initial:
            if not node.is_running:
                node.start(*options)
        self.wait_ready(self.initial)
        return self

    def wait_ready(self, nodes: Iterable[Node] | None = None) -> None:
        """Wait until these nodes, by default all that should run, serve linearizable reads."""
        for node in [each for each in self if each.should_run] if nodes is None else nodes:
            until(node.is_ready, self.limit_s, f"{node.name} is ready")

    def leader(self, among: Iterable[Node] | None = None) -> Node:
        """Wait until exactly one of these nodes, by default the running ones, is the leader."""
        nodes = self.nodes if among is None else list(among)

        def sole_leader() -> Node | None:
            found = [node for node in nodes if node.is_running and node.is_leader()]
            return found[0] if len(found) == 1 else None

        return until(sole_leader, self.limit_s, "one node is the leader")

    def kill(self, nodes: Iterable[Node] | None = None) -> None:
        """Send SIGKILL to these nodes, by default all, and then wait until they have exited."""
        victims = [node for node in (self if nodes is None else nodes) if node.is_running]
        for node in victims:
            node.send_signal(signal.SIGKILL)
        for node in victims:
            node.exit_status()

    def client(self, timeout: float = LIMIT_S, **options: Any) -> Client:
        return Client(self.endpoints, timeout=timeout, **options)

    def log_tails(self) -> str:
        """Return the path and the last lines of each node's log."""
        tails = ([f"--- {node.log_file}", *node.log.splitlines()[-LAST_LINES:]] for node in self)
        return "\n".join(line for tail in tails for line in tail)
