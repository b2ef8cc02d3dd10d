"""Clusters of kvraft and of etcd behind one interface, and a thread that kills their leaders."""

import re
import secrets
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import NamedTuple, Self

import trustme
from compat.tools import environment
from waiting import until

from kvraft_chaos.machine import ProcessReaper, free_ports

LIMIT_S = 120.0
"""The longest wait for a node to start or for an election, on an overloaded machine."""
IS_LEADER = re.compile(r"^(kvraft|etcd_server)_is_leader 1(\.0)?$", re.MULTILINE)


def addresses(count: int) -> list[str]:
    return [f"127.0.0.1:{port}" for port in free_ports(count)]


class Cluster:
    """Node processes that run within a `with` block. A node is an index into `endpoints`.

    Each endpoint serves both gRPC and the JSON gateway. `probes` serve metrics without TLS.
    """

    def __init__(
        self, folder: Path, endpoints: list[str], probes: list[str], commands: list[list[str]]
    ) -> None:
        self.endpoints, self._probes = endpoints, probes
        self.is_closed = False
        """Whether clients must authenticate."""
        self.folder, self._commands = folder, commands
        self._processes: dict[int, subprocess.Popen] = {}

    def __enter__(self) -> Self:
        self._reaper = ProcessReaper()
        try:
            for node in range(len(self.endpoints)):
                self.restart(node)
            self.wait_until_ready()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_error: object) -> None:
        for node in list(self._processes):
            self.kill(node)
        self._reaper.close()
        for node in range(len(self.endpoints)):
            assert "Traceback" not in self.log(node), self.log(node)

    def kill(self, node: int) -> None:
        """Send SIGKILL, and wait until the process has exited."""
        process = self._processes.pop(node)
        process.kill()
        process.wait()

    def restart(self, node: int) -> None:
        """Start a stopped node with its data, without waiting until it is ready."""
        assert node not in self._processes
        with (self.folder / f"{node}.log").open("ab") as log:
            self._processes[node] = subprocess.Popen(
                self._commands[node], cwd=self.folder, env=environment(), stdout=log, stderr=log
            )
        self._reaper.watch(self._processes[node].pid)

    def wait_until_ready(self) -> None:
        """Wait until every running node serves linearizable reads."""
        for node in list(self._processes):
            until(lambda node=node: self._get(node, "/readyz"), LIMIT_S)

    def leader(self) -> int:
        """Wait until exactly one running node leads, and return that node."""

        def sole_leader():
            nodes = list(self._processes)
            found = [node for node in nodes if IS_LEADER.search(self._get(node, "/metrics"))]
            return len(found) == 1 and found

        return until(sole_leader, LIMIT_S)[0]

    def pid(self, node: int) -> int:
        return self._processes[node].pid

    def option(self, node: int, name: str) -> str:
        """Return the value of a flag that the node gets in the form `--NAME=VALUE`."""
        flags = dict(word.split("=", 1) for word in self._commands[node] if "=" in word)
        return flags[f"--{name}"]

    def log(self, node: int) -> str:
        return (self.folder / f"{node}.log").read_text(errors="replace")

    def _get(self, node: int, path: str) -> str:
        """Return the body of a successful response, or else an empty string."""
        assert self._processes[node].poll() is None, self.log(node)
        connection = HTTPConnection(self._probes[node], timeout=10)
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.read().decode() if response.status == 200 else ""
        except (OSError, HTTPException):
            return ""
        finally:
            connection.close()


def _names(size: int) -> list[str]:
    return [f"n{number + 1}" for number in range(size)]


def kvraft_cluster(
    folder: Path, size: int = 3, options: Sequence[str] = (), tls: Path | None = None
) -> Cluster:
    """`tls` is a folder from `issue_certificates`. With it, clients need a certificate."""
    names, clients, peers, probes = _names(size), *(addresses(size) for _ in range(3))
    members = ",".join(map("{}={}".format, names, peers))
    common = [*(["--single"] if size == 1 else ["--peers", members]), *options]
    if tls is not None:
        common += tls_options(tls, "server", "--client-tls-ca --client-tls-cert --client-tls-key")
    commands = [
        [
            *(sys.executable, "-m", "kvraft", "serve", "--name", name, "--data-dir", name),
            *("--listen", client, "--peer-listen", peer, "--http-listen", http),
            *("--metrics-listen", probe, *common),
        ]
        for name, client, peer, http, probe in zip(
            names, clients, peers, addresses(size), probes, strict=True
        )
    ]
    return Cluster(folder, clients, probes, commands)


def etcd_cluster(
    etcd: Path, folder: Path, size: int = 3, options: Sequence[str] = (), tls: Path | None = None
) -> Cluster:
    names, clients, peers, probes = _names(size), *(addresses(size) for _ in range(3))
    scheme = "http" if tls is None else "https"
    if tls is not None:
        files = tls_options(tls, "server", "--trusted-ca-file --cert-file --key-file")
        options = [*options, *files, "--client-cert-auth"]
    members = ",".join(map("{}=http://{}".format, names, peers))
    commands = [
        [
            *(str(etcd), f"--name={name}", f"--data-dir={name}", f"--initial-cluster={members}"),
            *(f"--{each}-client-urls={scheme}://{client}" for each in ("listen", "advertise")),
            *(f"--{each}-peer-urls=http://{peer}" for each in ("listen", "initial-advertise")),
            *(f"--listen-metrics-urls=http://{probe}", "--log-level=error", *options),
        ]
        for name, client, peer, probe in zip(names, clients, peers, probes, strict=True)
    ]
    return Cluster(folder, clients, probes, commands)


def issue_certificates(folder: Path, *users: str, authority: trustme.CA | None = None) -> Path:
    """Write a CA, and a certificate for the server and for each user, whose common name it is."""
    authority = authority or trustme.CA()
    authority.cert_pem.write_to_path(folder / "ca.pem")
    for name in ("server", *users):
        host = "127.0.0.1" if name == "server" else f"{name}.test"  # etcd needs a name here
        issued = authority.issue_cert(host, common_name=name)
        issued.cert_chain_pems[0].write_to_path(folder / f"{name}.pem")
        issued.private_key_pem.write_to_path(folder / f"{name}.key")
    return folder


def tls_options(folder: Path, name: str, flags: str) -> list[str]:
    """Return a program's three `flags`, with the CA and with the certificate and key of `name`."""
    files = ("ca.pem", f"{name}.pem", f"{name}.key")
    return [f"{flag}={folder / file}" for flag, file in zip(flags.split(), files, strict=True)]


class Access(NamedTuple):
    """How a test closes its cluster."""

    commands: Sequence[str]
    """The commands of etcdctl that create the test's user."""
    tls: Path | None = None
    """A folder from `issue_certificates`, which includes the user `root`."""

    def close(self, cluster: Cluster, etcdctl: Path) -> None:
        """Create the users, enable authentication, and check that a stranger is refused."""
        scheme = "http" if self.tls is None else "https"
        common = [etcdctl, f"--endpoints={scheme}://{cluster.endpoints[0]}"]
        common += [f"--{each}-timeout={LIMIT_S}s" for each in ("dial", "command")]

        def run(line: str, user: str = "root") -> subprocess.CompletedProcess[str]:
            files = tls_options(self.tls, user, "--cacert --cert --key") if self.tls else []
            command = [*common, *files, *line.split()]
            return subprocess.run(
                command, env=environment(), capture_output=True, text=True, check=False
            )

        for line in (f"user add root:{secrets.token_hex()}", *self.commands, "auth enable"):
            assert (done := run(line)).returncode == 0, done.stderr
        assert re.search("user name is empty|permission denied", run("get a", "server").stderr)
        cluster.is_closed = True


class Kill(NamedTuple):
    """One outage of a leader. The times are those of `time.time()`."""

    node: int
    killed_at: float
    ready_at: float


@contextmanager
def leaders_killed(cluster: Cluster, every_s: float, down_s: float = 2.0) -> Iterator[list[Kill]]:
    """Kill the leader every `every_s` seconds, and restart it `down_s` seconds later.

    A kill waits until the previous victim is ready, so that the cluster always has a quorum. The
    yielded list is complete after the block.
    """
    kills: list[Kill] = []
    is_over = threading.Event()

    def kill_leaders():
        killed_at = time.time()
        while not is_over.wait(killed_at + every_s - time.time()):
            node, killed_at = cluster.leader(), time.time()
            cluster.kill(node)
            is_over.wait(down_s)
            cluster.restart(node)
            cluster.wait_until_ready()
            kills.append(Kill(node, killed_at, time.time()))

    with in_background(kill_leaders, is_over):
        yield kills


@contextmanager
def in_background(work: Callable[[], object], is_over: threading.Event) -> Iterator[None]:
    """Run `work` in a thread. After the block, set `is_over` and raise the thread's exception."""
    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(work)
        try:
            yield
        finally:
            is_over.set()
            running.result()
