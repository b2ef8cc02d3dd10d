"""Host utilities: port allocation, polling, signal handling, and cleanup after a killed run."""

import atexit
import contextlib
import errno
import os
import random
import select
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
"""The lowest port to allocate, above the well-known ports and the defaults of `kvraft cluster`."""
EPHEMERAL = Path("/proc/sys/net/ipv4/ip_local_port_range")
EPHEMERAL_LOW = 32_768
"""The first ephemeral port by Linux's default, used if the kernel setting cannot be read."""
BLOCK = 256
"""Number of ports that each process reserves. Without the reservation, another run on this machine
could take the ports of a node while that node is down.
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
    """Return a base port from which each node has two consecutive free ports,
    `step` ports apart.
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
        """Return the first of `count` consecutive ports, cycling through the range."""
        if count > BLOCK:
            raise OSError(f"cannot allocate {count} consecutive ports: the limit is {BLOCK}")
        if self._used + count > BLOCK:
            self._used = 0
        self._used += count
        return self.first + self._used - count


@cache
def _block() -> _Block:
    try:
        high = int(EPHEMERAL.read_text().split()[0])
    except OSError:
        high = EPHEMERAL_LOW
    if high < LOWEST + BLOCK:
        # almost all ports are ephemeral on this machine, so overlap is unavoidable
        high = EPHEMERAL_LOW
    firsts = range(LOWEST, high - BLOCK + 1, BLOCK)
    for first in random.sample(firsts, len(firsts)):
        name = socket.socket(socket.AF_UNIX)
        try:
            # The reservation is an abstract socket, which is released when the process exits
            # (unix(7)).
            name.bind(f"\0kvraft-ports-{first}")
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                name.close()
                # Another process has this block. Any other error means that the system has no
                # abstract sockets, and the block is then used without a reservation.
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

    Raise TimeoutError if it is not.
    """
    start = now()
    while not condition():
        if now() - start > within_s:
            raise TimeoutError(f"timed out after {within_s:g} s waiting for: {what}")
        sleep(POLL_SECONDS)
    return now() - start


# -- Signals set an event instead of raising an exception
# An exception in the middle of startup or cleanup could leave child processes running.


STOPPING = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


@contextlib.contextmanager
def signals_noted() -> Iterator[threading.Event]:
    """Yield an event that SIGINT, SIGTERM and SIGHUP set.

    Only the main thread can install handlers.
    """
    told_to_stop = threading.Event()
    if threading.current_thread() is not threading.main_thread():
        yield told_to_stop
        return

    def stop(_number: int, _frame: FrameType | None) -> None:
        told_to_stop.set()

    before = {number: signal.signal(number, stop) for number in STOPPING}
    try:
        yield told_to_stop
    finally:
        for number, earlier in before.items():
            signal.signal(number, earlier)


# -- The reaper, which cleans up after a run that was killed
# The reaper is a separate process, so that the nodes can run unmodified. It reads process IDs from
# a pipe. When the run exits and the pipe closes, the reaper kills those processes and deletes the
# temporary directories.


CLOSED = "closed"


class ProcessReaper:
    """Kills the registered processes if this process dies. It requires pidfds (Linux 5.3)."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[str] | None = None
        if hasattr(os, "pidfd_open"):
            self._process = subprocess.Popen(  # noqa: S603  (our own command)
                [sys.executable, "-I", "-S", __file__],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                start_new_session=True,  # the reaper must survive Ctrl-C
                text=True,
            )

    def watch(self, pid: int) -> None:
        """Register a process to kill."""
        self._tell(str(pid))

    def watch_folder(self, folder: Path) -> None:
        """Register a directory to delete."""
        self._tell(str(folder.absolute()))

    def close(self) -> None:
        """Stop the reaper after the run has cleaned up.

        The registered directories are not deleted.
        """
        self._tell(CLOSED)
        if self._process is not None:
            self._process.communicate()

    def _tell(self, line: str) -> None:
        if self._process is not None and self._process.stdin is not None:
            with contextlib.suppress(BrokenPipeError):  # the reaper was killed
                print(line, file=self._process.stdin, flush=True)


def reap(lines: Iterable[str]) -> None:
    """Read process IDs and directories until the pipe closes, then kill and delete them.

    Processes are tracked by pidfd, because a process ID may be reused.
    """
    watched: list[int] = []
    folders: list[str] = []
    for line in map(str.strip, lines):
        if line == CLOSED:
            folders.clear()
        elif os.path.isabs(line):  # noqa: PTH117 - a process id is no path
            folders.append(line)
        else:
            watched = list(_signalled(watched, 0))
            # the process has exited, or the kernel has no pidfds
            with contextlib.suppress(OSError):
                watched.append(os.pidfd_open(int(line)))
    for pidfd in list(_signalled(watched, signal.SIGKILL)):
        select.select([pidfd], [], [])  # a pidfd becomes readable when its process exits
    for folder in folders:
        shutil.rmtree(folder, ignore_errors=True)


def _signalled(watched: Iterable[int], number: int) -> Iterator[int]:
    for pidfd in watched:
        try:
            signal.pidfd_send_signal(pidfd, number)
        except ProcessLookupError:
            os.close(pidfd)
        else:
            yield pidfd


if __name__ == "__main__":
    reap(sys.stdin)
