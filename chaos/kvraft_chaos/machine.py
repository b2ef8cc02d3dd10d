"""Host utilities: port allocation, polling, signal handling, and cleanup after a killed run."""

import atexit
import contextlib
import errno
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from functools import cache
from pathlib import Path
from types import FrameType

# -- Free TCP ports, which no other run on this machine uses at the same time


LOWEST = 10_240
"""The lowest port to allocate. It is above the well-known ports and kvraft's default ports."""
EPHEMERAL = Path("/proc/sys/net/ipv4/ip_local_port_range")
EPHEMERAL_LOW = 32_768
"""The first ephemeral port by Linux's default, used if the kernel setting cannot be read."""
BLOCK = 256
"""Number of TCP ports that each test process reserves. Without the reservation, another run on this
machine could take the ports of a node while that node is down.
"""


def free_ports(count: int, host: str = "127.0.0.1") -> list[int]:
    """Return distinct ports outside the ephemeral range that were free when they were checked.

    The kernel uses ephemeral ports for outgoing connections. If a node listened on such a port, an
    outgoing connection could take the port while the node is stopped.
    """
    block = _block()
    sockets: list[socket.socket] = []
    try:
        for _ in range(BLOCK):
            if len(sockets) == count:
                break
            with contextlib.suppress(OSError):  # the port is in use
                sockets.append(socket.create_server((host, block.next())))
        if len(sockets) < count:
            raise OSError(f"fewer than {count} of the {BLOCK} ports from {block.first} are free")
        return [sock.getsockname()[1] for sock in sockets]
    finally:
        for sock in sockets:
            sock.close()


def free_base_port(nodes: int, step: int, host: str = "127.0.0.1") -> int:
    """Return a base port for a cluster in which each node needs two consecutive free ports.

    Node `i` uses the port `base + i * step` and the one after it.
    """
    block = _block()
    for _ in range(BLOCK):
        base = block.next(nodes * step)
        with contextlib.ExitStack() as stack, contextlib.suppress(OSError):
            for node in range(nodes):
                for port in (0, 1):
                    probe = stack.enter_context(socket.socket())
                    probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # like a server
                    probe.bind((host, base + node * step + port))
            return base
    raise OSError(f"too few of the {BLOCK} ports from {block.first} are free for {nodes} nodes")


class _Block:
    """A range of ports that is reserved for this process until it exits."""

    def __init__(self, first: int, name: socket.socket) -> None:
        self.first = first
        self._name = name
        self._used = 0

    def next(self, count: int = 1) -> int:
        """Allocate `count` consecutive ports and return the first. Wrap around at the range's
        end.
        """
        if count > BLOCK:
            raise OSError(f"cannot allocate {count} consecutive ports: the limit is {BLOCK}")
        if self._used + count > BLOCK:
            self._used = 0
        self._used += count
        return self.first + self._used - count


@cache
def _block() -> _Block:
    if sys.platform == "win32":
        raise OSError(errno.ENOSYS, "a local cluster needs Linux or macOS: use WSL or a container")
    try:
        high = int(EPHEMERAL.read_text().split()[0])
    except OSError:
        high = EPHEMERAL_LOW
    if high < LOWEST + BLOCK:
        # Too few ports lie below this machine's ephemeral port range, so use ephemeral ports too.
        high = EPHEMERAL_LOW
    firsts = range(LOWEST, high - BLOCK + 1, BLOCK)
    for first in random.sample(firsts, len(firsts)):
        name = socket.socket(socket.AF_UNIX)
        try:
            # Reserve the port range by binding an abstract Unix socket, which the kernel releases
            # when the process exits (see unix(7)).
            name.bind(f"\0kvraft-ports-{first}")
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                name.close()
                # Another process has reserved this port range. Any other error means that the
                # system has no abstract sockets, and the range is then used without a reservation.
                continue
        atexit.register(name.close)
        return _Block(first, name)
    raise OSError(f"all ports between {LOWEST} and {high} are reserved by other runs")


POLL_SECONDS = 0.02
"""Polling interval: short enough to measure tenths of a second, without taking much CPU time."""


def wait_until(
    condition: Callable[[], bool],
    within_s: float,
    what: str,
    *,
    now: Callable[[], float] = time.monotonic,
    sleep: Callable[[float], None] = time.sleep,
) -> float:
    """Poll until a condition is true, and return the elapsed seconds.

    Raises TimeoutError if the condition is still false after `within_s` seconds.
    """
    start = now()
    while not condition():
        if now() - start > within_s:
            raise TimeoutError(f"timed out after {within_s:g} s waiting for: {what}")
        sleep(POLL_SECONDS)
    return now() - start


# -- Signals set an event instead of raising an exception
# Stop signals must not raise an exception, because an exception in the middle of startup or cleanup
# could leave child processes running.


STOPPING = [getattr(signal, it) for it in ("SIGINT", "SIGTERM", "SIGHUP") if hasattr(signal, it)]


@contextlib.contextmanager
def signals_noted() -> Iterator[threading.Event]:
    """Yield an event that is set when the process receives SIGINT, SIGTERM or SIGHUP.

    Outside the main thread the event is never set, because Python cannot install handlers there.
    """
    stopping = threading.Event()
    if threading.current_thread() is not threading.main_thread():
        yield stopping
        return

    def stop(_number: int, _frame: FrameType | None) -> None:
        stopping.set()

    before = {number: signal.signal(number, stop) for number in STOPPING}
    try:
        yield stopping
    finally:
        for number, earlier in before.items():
            signal.signal(number, earlier)


# -- The reaper, which cleans up after a run that was killed
# The reaper is a helper process that cleans up if a test run is killed. It reads the IDs of the
# run's child processes from a pipe. When the run exits and the pipe closes, the reaper kills those
# processes and deletes the temporary directories. The nodes need no modification for this.


CLOSED = "closed"
REAPER_POLL_S = 0.01
"""Polling interval while the killed processes exit."""


class ProcessReaper:
    """Kills the registered child processes if this process dies. Requires Linux."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[str] | None = None
        if sys.platform == "linux":
            self._process = subprocess.Popen(  # noqa: S603  (our own command)
                [sys.executable, "-I", "-S", __file__],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                start_new_session=True,  # the cleanup helper must survive Ctrl-C
                text=True,
            )

    def watch(self, pid: int) -> None:
        """Register a child process to be killed if this process dies."""
        self._send_line(str(pid))

    def watch_folder(self, folder: Path) -> None:
        """Register a directory to be deleted if this process dies."""
        self._send_line(str(folder.absolute()))

    def close(self) -> None:
        """Stop the cleanup process after a normal shutdown, without deleting any directories."""
        self._send_line(CLOSED)
        if self._process is not None:
            self._process.communicate()

    def _send_line(self, line: str) -> None:
        if self._process is not None and self._process.stdin is not None:
            with contextlib.suppress(BrokenPipeError):  # the cleanup helper was killed
                print(line, file=self._process.stdin, flush=True)


def reap(lines: Iterable[str]) -> None:
    """Read process IDs and directory paths until the pipe closes.

    Then kill the processes and delete the directories. A process ID may be reused, so the start
    time identifies the process. Not every build of Python has `os.pidfd_open`.
    """
    watched: dict[int, bytes] = {}
    folders: list[str] = []
    for line in map(str.strip, lines):
        if line == CLOSED:
            folders.clear()
        elif os.path.isabs(line):  # noqa: PTH117 - a process id is no path
            folders.append(line)
        elif started := start_time(int(line)):
            watched[int(line)] = started
    while watched := {
        pid: started for pid, started in watched.items() if start_time(pid) == started
    }:
        for pid in watched:
            with contextlib.suppress(ProcessLookupError):
                # Windows has no SIGKILL, but the reaper runs only on Linux.
                os.kill(pid, signal.SIGKILL)  # type: ignore[attr-defined, unused-ignore]
        time.sleep(REAPER_POLL_S)
    for folder in folders:
        shutil.rmtree(folder, ignore_errors=True)


def start_time(pid: int) -> bytes | None:
    """Return the start time of a process on Linux, or None if all its threads have exited."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except OSError:
        return None
    state, threads, started = fields[0], fields[17], fields[19]
    return None if state in b"ZX" and int(threads) <= 1 else started


if __name__ == "__main__":
    reap(sys.stdin)
