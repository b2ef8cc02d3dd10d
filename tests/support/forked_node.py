"""Nodes as forks of a process that has imported the server, which is most of a start's work.

From there on they run `kvraft serve`, with the files, the folder, the environment, the limits on
resources and the ignored signals that a new process would have. Only what Python hashes strings
with is the same for all.
"""

import atexit
import ctypes
import gc
import json
import os
import resource
import signal
import socket
import subprocess
import sys
import threading
from contextlib import contextmanager
from functools import cache
from pathlib import Path

PR_SET_CHILD_SUBREAPER = 36
"""From <linux/prctl.h>: the process becomes the parent of its orphaned descendants."""
ROOM = 4_000
"""Longest command line."""
_ADOPTION = threading.Lock()


class ForkedNode(subprocess.Popen):
    """`python -m kvraft serve ...`, forked where `Popen` would begin a new program."""

    def _execute_child(self, args, *others):
        assert list(args[1:4]) == ["-m", "kvraft", "serve"], "only nodes are forked"
        folder, environment, pipes = others[4], others[5], others[9:15]
        given = pipes[0], pipes[3], pipes[5]
        files = [own if file == -1 else file for own, file in enumerate(given)]
        told, tells = os.pipe()
        environment = dict(os.environ if environment is None else environment)
        request = json.dumps([args, str(folder or Path.cwd()), environment, _limits(), _ignored()])
        with _adopting():
            socket.send_fds(_origin(), [request.encode()], [*files, tells])
            os.close(tells)
            with os.fdopen(told) as number:  # the pipe ends after the node's parent has exited
                self.pid = int(number.read())
        self._child_created = True
        self._close_pipe_fds(*pipes)


@contextmanager
def _adopting():
    """Become the parent of orphans, but only during the block. Nobody here would reap the orphans
    of other programs, and Patroni waits forever for a PostgreSQL that stays a zombie.
    """
    prctl = ctypes.CDLL(None).prctl
    with _ADOPTION:
        prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
        try:
            yield
        finally:
            prctl(PR_SET_CHILD_SUBREAPER, 0, 0, 0, 0)


@cache
def _origin():
    """Start the process that is forked; it ends with this one."""
    mine, its = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with its:
        process = subprocess.Popen([sys.executable, __file__, "-" * ROOM], stdin=its)
    process.returncode = 0  # otherwise Popen would warn that it still runs
    atexit.register(mine.close)
    return mine


def _limits():
    names = (name for name in dir(resource) if name.startswith("RLIMIT_"))
    return {name: resource.getrlimit(getattr(resource, name)) for name in names}


def _ignored():
    return [each for each in signal.valid_signals() if signal.getsignal(each) is signal.SIG_IGN]


def _fork_on_request():
    signal.signal(signal.SIGHUP, signal.SIG_DFL)  # inherited; each node is told its own
    import kvraft.node.server  # noqa: F401, PLC0415 - only the forking process needs it

    gc.freeze()
    with socket.socket(fileno=os.dup(0)) as requests:
        while True:
            request, files, _, _ = socket.recv_fds(requests, 1 << 18, 4)
            if not request:
                return
            between = os.fork()
            if between == 0:
                _fork_again(*json.loads(request), files)
            os.waitpid(between, 0)
            for each in files:
                os.close(each)


def _fork_again(words, folder, environment, limits, ignored, files):
    """Leave a node without a parent, so that it gets the process that asked for it."""
    from kvraft.cli.main import main  # noqa: PLC0415 - nor is it needed where nodes are asked for

    tells = files.pop()
    _show(words)
    if pid := os.fork():
        os.write(tells, b"%d" % pid)
        os._exit(0)
    os.close(tells)
    os.setsid()
    for number, file in enumerate(files):
        os.dup2(file, number)
        os.close(file)
    for name, limit in limits.items():
        resource.setrlimit(getattr(resource, name), limit)
    for number in ignored:
        signal.signal(number, signal.SIG_IGN)
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environment)
    sys.orig_argv[:] = words
    sys.argv[:] = words[2:]
    main()
    sys.exit()


def _show(words):
    """Let `ps` show the node's own command line, by which local clusters find their nodes."""
    fields = Path("/proc/self/stat").read_text().rpartition(")")[2].split()
    start, end = int(fields[45]), int(fields[46])
    shown = b"".join(os.fsencode(word) + b"\0" for word in words)
    assert len(shown) <= end - start
    ctypes.memmove(start, shown.ljust(end - start, b"\0"), end - start)


if __name__ == "__main__":
    _fork_on_request()
