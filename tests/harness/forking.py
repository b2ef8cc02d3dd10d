"""Starts nodes as forks of a process that has imported the server, which is most of a start's work.

A fork runs `kvraft serve` with the folder, environment, resource limits and ignored signals that a
new process would have. Only the seed of Python's string hashes is the same for all forks. This file
is also the program of the forking process, which may import a release instead of this code.
"""

import atexit
import ctypes
import gc
import json
import math
import os
import resource
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cache
from importlib import import_module
from pathlib import Path
from typing import IO, Any

PR_SET_PDEATHSIG, PR_SET_CHILD_SUBREAPER = 1, 36  # from <linux/prctl.h>
COMMAND_BYTES = 4_000
"""The longest command line."""
POLL_S = 0.005
_CHILDREN = threading.Lock()


class ForkedNode:
    """A child process in its own session, with the part of `Popen`'s interface that nodes need."""

    def __init__(self, command: Sequence[str], env: Mapping[str, str], stderr: IO[bytes]) -> None:
        assert list(command[1:5]) == ["-P", "-m", "kvraft", "serve"], "only nodes are forked"
        kinds = (getattr(resource, name) for name in dir(resource) if name.startswith("RLIMIT_"))
        request = {
            "command": command,
            "parent": os.getpid(),
            "folder": str(Path.cwd()),
            "environment": dict(env),
            "limits": [(kind, resource.getrlimit(kind)) for kind in kinds],
            "ignored": [n for n in signal.valid_signals() if signal.getsignal(n) is signal.SIG_IGN],
        }
        reading, writing = os.pipe()
        with _adopting(), os.fdopen(reading) as response:
            with os.fdopen(writing, "w"):
                origin = _origin(env.get("PYTHONPATH", ""))
                socket.send_fds(origin, [json.dumps(request).encode()], [stderr.fileno(), writing])
            self.pid = int(response.read())
        self.returncode: int | None = None

    def poll(self) -> int | None:
        with _CHILDREN:
            if self.returncode is None:
                pid, status = os.waitpid(self.pid, os.WNOHANG)
                self.returncode = os.waitstatus_to_exitcode(status) if pid else None
        return self.returncode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def wait(self, timeout: float | None = None) -> int | None:
        deadline = time.monotonic() + (math.inf if timeout is None else timeout)
        while self.poll() is None:  # not every build of Python has `os.pidfd_open`
            if time.monotonic() >= deadline:
                raise subprocess.TimeoutExpired("kvraft serve", timeout or 0)
            time.sleep(POLL_S)
        return self.returncode


def _prctl(option: int, value: int) -> None:
    ctypes.CDLL(None).prctl(option, value, 0, 0, 0)


@contextmanager
def _adopting() -> Iterator[None]:
    """Become the parent of orphans, but only during the block. Nothing here would reap the orphans
    of other programs, and Patroni waits forever for a PostgreSQL that stays a zombie.
    """
    with _CHILDREN:
        _prctl(PR_SET_CHILD_SUBREAPER, 1)
        try:
            yield
        finally:
            _prctl(PR_SET_CHILD_SUBREAPER, 0)


@cache
def _origin(python_path: str) -> socket.socket:
    """Start the forking process, which exits when the returned socket closes."""
    mine, its = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with its:
        process = subprocess.Popen(
            [sys.executable, "-P", __file__, "-" * COMMAND_BYTES],
            stdin=its,
            stdout=subprocess.DEVNULL,
            env=os.environ | {"PYTHONPATH": python_path, "PYTHONDONTWRITEBYTECODE": ""},
            start_new_session=True,
        )
    process.returncode = 0  # otherwise Popen would warn that it still runs
    atexit.register(mine.close)
    return mine


def _fork_on_request() -> None:
    signal.signal(signal.SIGHUP, signal.SIG_DFL)  # inherited; each request has its own setting
    import_module("kvraft.node.server")
    gc.freeze()
    with socket.socket(fileno=os.dup(0)) as requests, Path(os.devnull).open() as nothing:
        os.dup2(nothing.fileno(), 0)
        while True:
            request, files, _, _ = socket.recv_fds(requests, 1 << 18, 2)
            if not request:
                return
            if (between := os.fork()) == 0:
                break
            os.waitpid(between, 0)
            for each in files:
                os.close(each)
    _become_node(json.loads(request), *files)


def _become_node(request: dict[str, Any], log: int, response: int) -> None:
    """Fork again, so that the requesting process adopts the node, which then dies with it."""
    between = os.getpid()
    if os.fork():
        os._exit(0)
    while os.getppid() == between:
        time.sleep(0.001)
    _prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != request["parent"]:
        return
    os.setsid()
    _show(request["command"])
    os.write(response, b"%d" % os.getpid())
    os.close(response)
    os.dup2(log, 1)
    os.dup2(log, 2)
    os.close(log)
    for kind, limit in request["limits"]:
        resource.setrlimit(kind, limit)
    for number in request["ignored"]:
        signal.signal(number, signal.SIG_IGN)
    os.chdir(request["folder"])
    os.environ.clear()
    os.environ.update(request["environment"])
    sys.orig_argv[:] = request["command"]
    sys.argv[:] = request["command"][3:]  # without "python -P -m"
    import_module("kvraft.cli.main").main()


def _show(command: Sequence[str]) -> None:
    """Let `ps` show the node's own command line, by which local clusters find their nodes."""
    fields = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
    start, end = int(fields[45]), int(fields[46])
    shown = b"".join(os.fsencode(word) + b"\0" for word in command)
    assert len(shown) <= end - start
    ctypes.memmove(start, shown.ljust(end - start, b"\0"), end - start)


if __name__ == "__main__":
    _fork_on_request()
