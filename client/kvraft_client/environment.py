"""The client's environment: clocks, replaced threads, owner IDs and backup files."""

import _thread
import errno
import os
import queue
import secrets
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from typing import Any, BinaryIO
from weakref import ref

from kvraft.v1 import cluster_pb2
from kvraft_client.errors import ClientClosed, Exhausted, InvalidRequest, Unavailable
from kvraft_client.values import SnapshotInfo

# -- Clocks that tools for freezing time in tests do not replace


_CLOCK: int | None = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))

boot_time: Callable[[], float] = (
    time.monotonic if _CLOCK is None else partial(time.clock_gettime, _CLOCK)
)
"""Seconds of a clock that also runs while the machine is suspended, if there is one.

`time.monotonic` stops in suspend on Linux and macOS: a holder would wake up believing in a lease
that ended hours ago. On macOS CLOCK_MONOTONIC does not, and there is no CLOCK_BOOTTIME.
"""


def offset_s() -> float:
    """Return what to add to a timeout for gRPC if `time.time` is not the real time.

    gRPC's Python code adds the timeout to `time.time()`, but its core compares with the machine's
    clock. Without this, each call in a test with frozen time would be late before it began.
    """
    clock = getattr(time, "clock_gettime", None)
    real = time.time() if clock is None else clock(time.CLOCK_REALTIME)
    machine = sys.modules.get("time_machine")  # it replaces that clock too
    if machine is not None:
        with suppress(ValueError):  # it is not active now
            real = machine.escape_hatch.time.time()
    try:
        offset = real - time.time()
        return offset if abs(offset) > 1 else 0.0
    except (TypeError, StopIteration) as error:
        raise InvalidRequest(
            "a test has replaced time.time by something that tells no time, which gRPC needs: "
            "give it a return_value, or replace it only in the module that is tested"
        ) from error


# -- Owner IDs: one for each task or thread, shared by all locks that it takes
#
# With them the store detects a task that would wait for itself, without mistaking two tasks of one
# process for a deadlock.


OWNER_BYTES = 64
"""The store's limit for an owner ID."""
_HOST_CHARACTERS = 24
"""Characters of the host name kept in an owner ID."""
_NAME_CHARACTERS = 16
"""Characters of the task's or thread's name kept in an owner ID."""

_current: ContextVar[tuple[ref[Any], int, bytes] | None] = ContextVar("kvraft_owner", default=None)
"""Runner, process and ID. A child task inherits its parent's context, and a forked process its
parent's memory, so the ID is valid only for the runner and process it was made for.
"""


def owner_of(runner: Any, name: str) -> bytes:
    """Return the owner ID of a task or thread, readable for somebody who inspects a queue."""
    known = _current.get()
    if known is not None and known[0]() is runner and known[1] == os.getpid():
        return known[2]
    made = _new_owner(name)
    _current.set((ref(runner), os.getpid(), made))
    return made


def _new_owner(name: str) -> bytes:
    """Return host/process/name/random: unique, and within the store's limit."""
    host = _ascii(socket.gethostname(), _HOST_CHARACTERS)
    label = _ascii(name, _NAME_CHARACTERS)
    return f"{host}/{os.getpid()}/{label}/{secrets.token_hex(5)}".encode()[-OWNER_BYTES:]


def _ascii(text: str, characters: int) -> str:
    return "".join(each if each.isascii() and each.isprintable() else "?" for each in text)[
        :characters
    ]


# -- Limits on threads: where none can be started, gRPC ends the process, or waits forever


THREADS_OF_A_CALL = 3
"""Threads that a call's stream may need: one of this package, and two of gRPC."""
NO_THREAD = (
    "this process can start no more threads: raise its limit (ulimit -u, TasksMax= of a service, "
    "pids.max of a container)"
)


def check_room(threads: int = THREADS_OF_A_CALL) -> None:
    """Raise Exhausted if fewer threads than this can be started."""
    gate, ended = threading.Lock(), threading.Semaphore(0)

    def wait() -> None:
        with gate:
            ended.release()

    started = 0
    gate.acquire()  # so that all of them exist at the same time
    try:
        for _ in range(threads):
            _thread.start_new_thread(wait, ())
            started += 1
    except RuntimeError:
        raise Exhausted(NO_THREAD) from None
    finally:
        gate.release()
        for _ in range(started):
            ended.acquire()


@cache
def check_room_for_grpc() -> None:
    """Do the same for the threads that gRPC starts with a process's first channel."""
    pool = min(max(os.cpu_count() or 1, 4), 16)  # as in its `MakeThreadPool`
    check_room(pool + 2 + THREADS_OF_A_CALL)


# -- Replaced threads: where a program has replaced Python's, gRPC may hang


_INIT = "grpc.experimental.gevent"
_QUEUE = queue.SimpleQueue
"""The class that this package uses; if the program has replaced it since, their threads cannot
exchange items.
"""


def check_python() -> None:
    """Raise ClientClosed if the interpreter is shutting down."""
    if sys.is_finalizing():
        raise ClientClosed("the program has ended, and the threads that make its calls with it")


def check_threads() -> None:
    """Raise InvalidRequest if threads were replaced, and gRPC was not told or told too late."""
    if _has_patched("gevent.monkey", "is_module_patched", "threading"):
        if queue.SimpleQueue is not _QUEUE:
            raise InvalidRequest(
                "gevent has replaced Python's threads after kvraft_client was imported, and calls "
                "would hang: let the program begin with monkey.patch_all()"
            )
        if _INIT not in sys.modules:
            raise InvalidRequest(
                "gevent has replaced Python's threads, and gRPC would hang: call "
                f"{_INIT}.init_gevent() after monkey.patch_all() and before the first client"
            )
    _refuse_eventlet()


def check_thread_class() -> None:
    """Raise InvalidRequest if a test has replaced the thread class."""
    if not isinstance(threading.Thread, type):
        raise InvalidRequest(
            "a test has replaced threading.Thread, and gRPC would hang: replace it only in the "
            "module that is tested, or make a call before"
        )


def check_loop() -> None:
    """Also refuse asyncio on green threads, where gRPC hangs even if it was told."""
    if _has_patched("gevent.monkey", "is_module_patched", "threading"):
        raise InvalidRequest(
            "gevent has replaced Python's threads, and gRPC's asyncio would hang: use Client "
            f"after {_INIT}.init_gevent()"
        )
    _refuse_eventlet()


def _refuse_eventlet() -> None:
    if _has_patched("eventlet.patcher", "is_monkey_patched", "thread"):
        raise InvalidRequest(
            "eventlet has replaced Python's threads, and gRPC would hang: use workers of another "
            "kind, such as threads or gevent"
        )


def _has_patched(module: str, question: str, what: str) -> bool:
    loaded = sys.modules.get(module)
    return loaded is not None and bool(getattr(loaded, question)(what))


# -- Backup files: written under another name until complete and synced


class SnapshotFile:
    """Writes `FILE.*.partial`, which `commit` renames; an existing FILE stays intact until then."""

    def __init__(self, path: str | os.PathLike[str]) -> None:
        """Open the partial file."""
        if not os.fspath(path):
            raise InvalidRequest("the backup has no name: give the path of a file")
        self.path = Path(path)
        if os.fspath(path).endswith(os.sep):  # `Path` drops the trailing separator
            raise InvalidRequest(f"cannot write {path}: it names a directory, and no file in it")
        if not self.path.name or (self.path.exists() and not self.path.is_file()):
            # Renaming would replace a device such as /dev/null with the backup.
            raise InvalidRequest(f"cannot write {self.path}: it exists and is not an ordinary file")
        # A unique name, so that two backups at once do not mix. In the directory of the real file,
        # because renaming over a link would replace the link and not the file.
        self._target = Path(os.path.realpath(path))
        name = f"{self._target.name}.{secrets.token_hex(4)}.partial"
        self._partial = self._target.with_name(name)
        self._index = self._revision = self._total = self._written = 0
        try:
            # Readable only by its owner, like a node's own files: it contains all keys and values.
            private = os.open(self._partial, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
            self._file: BinaryIO = os.fdopen(private, "wb")
        except FileNotFoundError as error:
            text = f"cannot write {self.path}: there is no folder {self._target.parent}"
            raise InvalidRequest(text) from error
        except OSError as error:
            raise InvalidRequest(f"cannot write {self._partial}: {error.strerror}") from error

    def restart(self) -> None:
        """Discard what was written, because another node sends another snapshot."""
        self._file.seek(0)
        self._file.truncate()
        self._index = self._revision = self._total = self._written = 0

    def write(self, part: cluster_pb2.SnapshotResponse) -> None:
        """Append one part; the first one has the metadata."""
        if self._written == 0:
            self._index, self._revision, self._total = part.index, part.revision, part.total_bytes
        with self._naming_the_file():
            self._file.write(part.chunk)
        self._written += len(part.chunk)

    def commit(self) -> SnapshotInfo:
        """Check the length, sync, and rename. Blocks on the disk."""
        if self._written == 0 or (self._total and self._written != self._total):
            raise Unavailable(f"the snapshot ended after {self._written} of {self._total} bytes")
        with self._naming_the_file():
            self._file.flush()
            os.fsync(self._file.fileno())
            self._file.close()
        self._partial.replace(self._target)
        directory = os.open(self._target.parent, os.O_RDONLY)
        try:
            os.fsync(directory)
        except OSError as error:
            if error.errno != errno.EINVAL:  # some network file systems cannot sync, and need not
                raise
        finally:
            os.close(directory)
        return SnapshotInfo(str(self.path), self._index, self._revision, self._written)

    @contextmanager
    def _naming_the_file(self) -> Iterator[None]:
        """Add the file to errors such as that of a full disk."""
        try:
            yield
        except OSError as error:
            raise OSError(error.errno, error.strerror, str(self._partial)) from error

    def abort(self) -> None:
        """Remove the partial file; after `commit` this does nothing."""
        with suppress(OSError):  # the disk may still be full
            self._file.close()
        self._partial.unlink(missing_ok=True)


class SnapshotStream:
    """Writes a backup to a stream, such as a pipe, where nothing can be taken back."""

    def __init__(self, stream: BinaryIO) -> None:
        """Write to `stream`, which stays open."""
        self._stream = stream
        self._info = SnapshotInfo("-", 0, 0, 0)
        self._total = 0

    def restart(self) -> None:
        """Refuse another node's snapshot behind a part of this one."""
        if self._info.size_bytes:
            raise Unavailable(f"{self._broken_off()}; save it again")

    def write(self, part: cluster_pb2.SnapshotResponse) -> None:
        """Write one part; the first one has the metadata."""
        if not self._info.size_bytes:
            self._info = SnapshotInfo("-", part.index, part.revision, 0)
            self._total = part.total_bytes
        self._stream.write(part.chunk)
        size_bytes = self._info.size_bytes + len(part.chunk)
        self._info = replace(self._info, size_bytes=size_bytes)

    def commit(self) -> SnapshotInfo:
        """Check the length, and pass on what is still here."""
        if not self._info.size_bytes or (self._total and self._info.size_bytes != self._total):
            raise Unavailable(f"{self._broken_off()}; save it again")
        self._stream.flush()
        return self._info

    def _broken_off(self) -> str:
        written = f"{self._info.size_bytes} of {self._total or 'all'} bytes"
        return f"the backup is incomplete: the connection was lost after {written}"

    def abort(self) -> None:
        """Do nothing: the reader has what was written."""


def target_of(file: str | os.PathLike[str] | BinaryIO) -> SnapshotFile | SnapshotStream:
    """Return what writes a backup there."""
    return SnapshotFile(file) if isinstance(file, str | os.PathLike) else SnapshotStream(file)
