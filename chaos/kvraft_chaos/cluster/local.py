"""A local cluster of node processes, with a fault proxy on every peer and client connection."""

import atexit
import contextlib
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from kvraft import platforms
from kvraft.config.table import SETTINGS
from kvraft_chaos.cluster import slow_disk, wall_clock
from kvraft_chaos.cluster.observer import ClusterError, ObservedCluster
from kvraft_chaos.cluster.target import NodeDisk, Unsupported
from kvraft_chaos.cluster.topology import NODES, client_link, peer_link, peer_links
from kvraft_chaos.machine import ProcessReaper, free_ports
from kvraft_chaos.proxy.toxiproxy_client import Proxies, ProxySpec

# -- Node startup options for disk and clock faults


@dataclass(frozen=True, slots=True)
class Instrumentation:
    """Options that start nodes with support for disk and clock faults.

    Both options are off by default, because they change how the node process is launched.
    """

    disks: bool = False
    """Whether nodes start through the `slow_disk` wrapper, which delays and records fsyncs."""
    clocks: bool = False
    """Whether nodes preload a library that can shift their wall clock (see `wall_clock`)."""

    def command(self, command: tuple[str, ...]) -> tuple[str, ...]:
        """Return the command that starts a node, using the fsync delay wrapper if it is enabled."""
        if self.disks and command[: len(KVRAFT)] == KVRAFT:
            return (sys.executable, "-P", "-m", "kvraft_chaos.cluster.slow_disk", *command[4:])
        return command

    def environment(self, directory: Path) -> Mapping[str, str]:
        """Return additional environment variables of a node, given its data directory."""
        result = {}
        if self.disks:
            result[slow_disk.CONTROL] = str(disk_file(directory))
        library = wall_clock.library() if self.clocks else None
        if library is not None:
            result |= wall_clock.environment(library, clock_file(directory))
        return result

    def prepare(self, directory: Path) -> None:
        """Reset the files that control a node's injected fsync delay and clock offset to zero."""
        if self.disks:
            replace_file(disk_file(directory), "0")
        if self.clocks:
            replace_file(clock_file(directory), "+0")


def disk_file(directory: Path) -> Path:
    """Return the path of the control file that holds a node's fsync delay in milliseconds."""
    return directory.with_suffix(".disk")


def clock_file(directory: Path) -> Path:
    """Return the control file that holds a node's clock offset in libfaketime's format."""
    return directory.with_suffix(".clock")


def replace_file(file: Path, text: str) -> None:
    """Replace the file atomically."""
    partial = file.with_name(file.name + ".partial")
    partial.write_text(text, encoding="ascii")
    partial.replace(file)


# -- One node's directory, addresses and process


LAST_LINES = 20
"""Number of lines from the end of a node's log file that error messages include."""


@dataclass(slots=True)
class Node:
    """One node of the cluster. `process` is None while the node is stopped."""

    name: str
    directory: Path
    listen: str
    peer_listen: str
    http_listen: str | None = None
    process: subprocess.Popen[bytes] | None = None

    @property
    def log(self) -> Path:
        return self.directory.with_suffix(".log")

    @property
    def running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def log_tail(self) -> str:
        with contextlib.suppress(OSError):
            return "\n".join(self.log.read_text(errors="replace").splitlines()[-LAST_LINES:])
        return "(no log)"

    def wipe(self) -> None:
        """Delete the contents of the data directory.

        The directory stays, as it may be a mount point.
        """
        for path in self.directory.iterdir():
            if path.is_dir():
                shutil.rmtree(path)
            else:
                path.unlink()


# -- Disk faults


LAST_WORDS_BYTES = 16 << 10
"""Bytes by which a node's log file may still grow while a full disk is simulated.

The simulation limits the size of all the node's files. This margin lets the node log its error.
"""
FILLER = "filler"
"""The name of the file that a full-disk fault creates to fill a node's file system."""


class LocalDisk:
    """Injects disk faults into a node on this machine.

    If the data directory is a separate file system, the full-disk fault really fills it. Otherwise
    the fault limits the process's file size, so that writes fail with EFBIG, which a node treats as
    a full disk. The node exits if a write of its log fails.
    """

    def __init__(self, cluster: ChaosCluster, name: str) -> None:
        self._cluster, self._node = cluster, cluster.nodes[name]

    def slow(self, sync_ms: int) -> None:
        if not self._cluster.can_delay_fsyncs:
            raise Unsupported("the nodes were not started with support for slow disks")
        replace_file(disk_file(self._node.directory), str(sync_ms))

    def fill(self) -> str:
        platforms.require_unix()
        if self._node.directory.is_mount():
            fill(self._node.directory)
            return "file system filled"
        limit_files(self._node)
        return "file size limited"

    def free(self) -> None:
        (self._node.directory / FILLER).unlink(missing_ok=True)

    def lose(self) -> None:
        self._cluster.wipe(self._node.name)


def limit_files(node: Node) -> None:
    """Limit the node's file size (RLIMIT_FSIZE) to the size of its largest write-ahead log
    segment, without the preallocated zeros. The limit also applies to overwrites.
    """
    if node.process is None or not node.running:
        return
    paths = (node.directory / "wal").glob("*.log")
    segments = [len(path.read_bytes().rstrip(b"\0")) for path in paths]
    words = node.log.stat().st_size + LAST_WORDS_BYTES
    limit = max(words, *segments) if segments else words
    with contextlib.suppress(ProcessLookupError):  # the process has just exited
        platforms.limit_file_size(node.process.pid, limit)


def fill(directory: Path) -> None:
    """Use up all free space in the directory's file system."""
    platforms.require_unix()
    descriptor = os.open(directory / FILLER, os.O_WRONLY | os.O_CREAT, 0o600)
    try:
        found = os.statvfs(directory)
        with contextlib.suppress(OSError):
            platforms.allocate(descriptor, found.f_bavail * found.f_frsize)
        with contextlib.suppress(OSError):  # use up the remaining space in small writes
            while os.write(descriptor, bytes(4096)):
                pass
    finally:
        os.close(descriptor)


# -- The cluster


HOST = "127.0.0.1"
STOP_SECONDS = 10.0
"""Time between SIGTERM and SIGKILL when a node is stopped."""
KVRAFT = (sys.executable, "-P", "-m", "kvraft", "serve")


def _inherited_variables() -> dict[str, str]:
    """Return the environment without the node settings that describe the user's real cluster."""
    tuning = {"grpc_server", "state_mib", "login_ttl_s", "etcd_progress_ms"}
    hidden = {each.variable for name, each in SETTINGS.items() if name not in tuning}
    return {name: value for name, value in os.environ.items() if name not in hidden}


class ChaosCluster(ObservedCluster):
    """A local cluster that runs for the duration of its `with` block."""

    def __init__(
        self,
        directory: Path,
        proxies: Proxies,
        *,
        names: Sequence[str] = NODES,
        command: Sequence[str] = KVRAFT,
        prefix: str = "",
        instrumentation: Instrumentation = Instrumentation(),
        environment: Mapping[str, str] | None = None,
        temporary: Path | None = None,
        http: bool = False,
    ) -> None:
        """Prepare a cluster whose nodes keep their data and log files in `directory`.

        `prefix` is prepended to proxy names, so that clusters can share a Toxiproxy server.
        `environment` is added to each node's environment. `temporary` is a directory to delete if
        this process is killed. With `http`, the client links lead to the HTTP listeners instead of
        the gRPC listeners.
        """
        super().__init__(names)
        self.proxies: Proxies = proxies
        self.instrumentation = instrumentation
        self._without_disk: set[str] = set()
        self._command = instrumentation.command(tuple(command))
        self.can_delay_fsyncs = self._command != tuple(command)  # not with a control's own nodes
        self._environment = dict(environment or {})
        self._prefix = prefix
        count = len(self.names)
        links = count + len(peer_links(self.names))
        free = iter(f"{HOST}:{port}" for port in free_ports((3 if http else 2) * count + links))
        self.nodes = {
            name: Node(name, directory / name, next(free), next(free), next(free) if http else None)
            for name in self.names
        }
        self._link_addresses = tuple(free)
        self._addresses: dict[str, str] = {}
        self._temporary = temporary
        self._reaper: ProcessReaper | None = None

    def link(self, name: str) -> str:
        """Return the name of the Toxiproxy proxy that carries the given network link."""
        return self._prefix + name

    def endpoint(self, name: str) -> str:
        """Return the proxied address at which clients reach the node."""
        return self._addresses[self.link(client_link(name))]

    def grpc_endpoint(self, name: str) -> str:
        node = self.nodes[name]
        return self.endpoint(name) if node.http_listen is None else node.listen

    def probe_address(self, name: str) -> str:
        return self.nodes[name].http_listen or self.nodes[name].listen

    def __enter__(self) -> Self:
        atexit.register(self.stop)
        try:
            self._reaper = ProcessReaper()
            if self._temporary is not None:
                self._reaper.watch_folder(self._temporary)
            self._addresses = self.proxies.populate(self._specs())
            self.observe({name: node.listen for name, node in self.nodes.items()})
            for name in self.names:
                self.nodes[name].directory.parent.mkdir(parents=True, exist_ok=True)
                self.instrumentation.prepare(self.nodes[name].directory)
                self.start(name)
            self.wait_ready()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, *_exc: object) -> None:
        self.stop()

    def _specs(self) -> list[ProxySpec]:
        upstreams = [
            (peer_link(a, b), self.nodes[b].peer_listen) for a, b in peer_links(self.names)
        ]
        upstreams += [
            (client_link(name), node.http_listen or node.listen)
            for name, node in self.nodes.items()
        ]
        return [
            ProxySpec(self.link(name), listen, upstream)
            for (name, upstream), listen in zip(upstreams, self._link_addresses, strict=True)
        ]

    def arguments(self, name: str) -> list[str]:
        """Return the `kvraft serve` options for a node."""
        node = self.nodes[name]
        peers = ",".join(f"{each.name}={each.peer_listen}" for each in self.nodes.values())
        options = ["--name", name, "--data-dir", str(node.directory), "--listen", node.listen]
        options += ["--peer-listen", node.peer_listen, "--peers", peers]
        options += ["--advertise", self.grpc_endpoint(name), "--disposable-data"]
        if node.http_listen is not None:
            options += ["--http-listen", node.http_listen]
        for peer in self.names:
            if peer != name:
                options += ["--dial", f"{peer}={self._addresses[self.link(peer_link(name, peer))]}"]
        if name in self._without_disk and not (node.directory / "identity").exists():
            # `--rejoin` is needed only at the first start after a wipe. The node then records in
            # its data directory that it is rejoining.
            return [*options, "--rejoin"]
        return [*options, "--rejoin=false"]

    def start(self, name: str) -> None:
        """Start a stopped node, without waiting until it is ready to serve requests."""
        node = self.nodes[name]
        if node.running:
            raise ClusterError(f"{name} is already running")
        additional = {**self._environment, **self.instrumentation.environment(node.directory)}
        with node.log.open("ab") as log:
            node.process = subprocess.Popen(  # noqa: S603  (our own command)
                [*self._command, *self.arguments(name)],
                env={**_inherited_variables(), **additional},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                # keep Ctrl-C from reaching the node, because the test stops its nodes itself
                start_new_session=True,
            )
        if self._reaper is not None:
            self._reaper.watch(node.process.pid)

    def kill(self, name: str) -> None:
        """Send SIGKILL, and wait until the process is gone."""
        platforms.require_unix()
        self._signal(name, signal.SIGKILL)
        process = self.nodes[name].process
        assert process is not None
        process.wait(STOP_SECONDS)
        self.nodes[name].process = None

    def kill_all(self) -> None:
        """Kill the running nodes, which is faster than a clean shutdown."""
        for name in filter(self.running, self.names):
            self.kill(name)

    def pause(self, name: str) -> None:
        """Suspend a node with SIGSTOP. Its connections stay open, but it does not respond."""
        platforms.require_unix()
        self._signal(name, signal.SIGSTOP)

    def resume(self, name: str) -> None:
        platforms.require_unix()
        self._signal(name, signal.SIGCONT)

    def running(self, name: str) -> bool:
        return self.nodes[name].running

    def pids(self) -> list[int]:
        processes = (node.process for node in self.nodes.values())
        return [each.pid for each in processes if each is not None]

    def log_tail(self, name: str) -> str:
        return self.nodes[name].log_tail()

    def wipe(self, name: str) -> None:
        """Delete all data of a stopped node. The node is next started with `--rejoin`."""
        if self.running(name):
            raise ClusterError(f"cannot wipe {name}: the node is running")
        self.nodes[name].wipe()
        self._without_disk.add(name)

    def without_disk(self) -> list[str]:
        """Return the nodes whose data was deleted and that have not finished rejoining."""
        if self._without_disk:
            for name, status in self.statuses(sorted(self._without_disk)).items():
                if not status.rejoining:
                    self._without_disk.discard(name)
        return sorted(self._without_disk)

    def set_clock(self, name: str, seconds: int) -> None:
        if not self.instrumentation.clocks:
            raise Unsupported("the nodes were not started with support for clock jumps")
        replace_file(clock_file(self.nodes[name].directory), f"{seconds:+d}")

    def disk(self, name: str) -> NodeDisk:
        return LocalDisk(self, name)

    def discard_unsynced(self) -> int | None:
        directories = [node.directory for node in self.nodes.values()]
        records = {each: slow_disk.sync_records(disk_file(each)) for each in directories}
        if not all(each.path.exists() for each in records.values()):
            raise Unsupported("the fsync calls of these nodes cannot be observed")
        return sum(each.discard_unsynced(path / "wal") for path, each in records.items())

    def repair(self) -> None:
        self.holds.forget()
        with contextlib.ExitStack() as everything:  # runs all callbacks even if one fails
            everything.callback(self.proxies.heal, *self._addresses)
            for name, node in self.nodes.items():
                everything.callback(self.instrumentation.prepare, node.directory)
                if node.running:
                    everything.callback(self.resume, name)
                elif node.process is None:
                    everything.callback(self.start, name)
            for client in self.clients:
                everything.callback(client.resume)

    def restart(self, name: str) -> None:
        """Kill the node if it is running, and start it with the same directory."""
        if self.nodes[name].running:
            self.kill(name)
        self.start(name)

    def _signal(self, name: str, number: signal.Signals) -> None:
        process = self.nodes[name].process
        if process is None or process.poll() is not None:
            raise ClusterError(f"{name} is not running\n{self.nodes[name].log_tail()}")
        os.kill(process.pid, number)

    def stop(self) -> None:
        """Stop all nodes, with SIGTERM and then SIGKILL, and delete the proxies. Idempotent."""
        atexit.unregister(self.stop)
        processes = [node.process for node in self.nodes.values() if node.process is not None]
        for process in processes:
            for number in platforms.signals_named("SIGCONT", "SIGTERM"):
                with contextlib.suppress(ProcessLookupError):
                    process.send_signal(number)
        deadline = time.monotonic() + STOP_SECONDS
        for process in processes:
            try:
                process.wait(max(deadline - time.monotonic(), 0))
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        for node in self.nodes.values():
            node.process = None
        if self._reaper is not None:
            self._reaper.close()
            self._reaper = None
        self.stop_observing()
        for link in list(self._addresses):
            self.proxies.delete(link)
        self._addresses = {}

    def check_alive(self) -> None:
        """Raise ClusterError if a node has exited unexpectedly."""
        for node in self.nodes.values():
            # An exit is expected if an active fault, such as a full disk, is meant to stop the
            # node.
            kept_down = self.holds.held(f"down {node.name}")
            if node.process is not None and node.process.poll() is not None and not kept_down:
                status = node.process.returncode
                raise ClusterError(f"{node.name} exited with status {status}\n{node.log_tail()}")
