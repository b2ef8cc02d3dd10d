"""Interfaces to the process environment: clocks, thread checks, owner IDs and backup files."""

import _thread
import os
import queue
import secrets
import socket
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import Any, BinaryIO
from weakref import ref

from kvraft.v1 import cluster_pb2
from kvraft_client._process import platforms
from kvraft_client.errors import ClientClosed, Exhausted, InvalidRequest, Unavailable
from kvraft_client.values import SnapshotInfo

# -- Clocks that keep working when a test freezes time


boot_time = platforms.boot_time
"""The clock for leases and timeouts, which keeps counting while the machine is suspended."""


def offset_s() -> float:
    """Return the correction to add to a gRPC timeout when a test has faked `time.time`.

    gRPC's Python code computes the deadline from `time.time()`, but its C core compares the
    deadline with the real clock. Without the correction, every call in a test with frozen time
    would time out immediately.
    """
    real = platforms.wall_time()
    # The time-machine library also fakes `clock_gettime`, so ask that library for the real time.
    machine = sys.modules.get("time_machine")
    if machine is not None:
        # time-machine raises ValueError if it is not currently faking the time.
        with suppress(ValueError):
            real = machine.escape_hatch.time.time()
    try:
        offset = real - time.time()
        return offset if abs(offset) > 1 else 0.0
    except (TypeError, StopIteration) as error:
        raise InvalidRequest(
            "a test has replaced time.time with a mock that returns no number, but gRPC needs the "
            "time: give the mock a return_value, or patch only the module under test"
        ) from error


# -- Owner IDs: one for each task or thread, shared by all locks that it takes
# The store uses owner IDs to detect deadlocks. Each task has its own ID, so that one task waiting
# for another task of the same process is not reported as a deadlock.


OWNER_BYTES = 64
"""Maximum length in bytes that the store allows for a lock owner's ID."""
_HOST_CHARACTERS = 24
"""Maximum number of characters of the host name in a lock owner's ID."""
_NAME_CHARACTERS = 16
"""Maximum number of characters of the task or thread name in a lock owner's ID."""

_current: ContextVar[tuple[ref[Any], int, bytes] | None] = ContextVar("kvraft_owner", default=None)
"""Caches the lock owner ID of the current task or thread. The ID is stored with its task or thread
and its PID, so that a child task or forked process does not reuse its parent's ID.
"""


def owner_of(runner: Any, name: str) -> bytes:
    """Return the ID that identifies a task or thread as a lock owner. The ID is human-readable,
    because operators see it when they list a lock's holders and waiters.
    """
    known = _current.get()
    if known is not None and known[0]() is runner and known[1] == os.getpid():
        return known[2]
    made = _new_owner(name)
    _current.set((ref(runner), os.getpid(), made))
    return made


def _new_owner(name: str) -> bytes:
    """Return a unique owner ID of the form host/pid/name/random, within the store's size limit."""
    host = _ascii(socket.gethostname(), _HOST_CHARACTERS)
    label = _ascii(name, _NAME_CHARACTERS)
    return f"{host}/{os.getpid()}/{label}/{secrets.token_hex(5)}".encode()[-OWNER_BYTES:]


def _ascii(text: str, characters: int) -> str:
    return "".join(each if each.isascii() and each.isprintable() else "?" for each in text)[
        :characters
    ]


# -- Thread limits: gRPC aborts or hangs if it cannot start a thread


THREADS_OF_A_CALL = 3
"""The number of threads that a streaming gRPC call needs: one in this package and two in gRPC."""
NO_THREAD = (
    "this process can start no more threads: raise its limit (ulimit -u, TasksMax= of a service, "
    "pids.max of a container)"
)


def check_room(threads: int = THREADS_OF_A_CALL) -> None:
    """Raise Exhausted unless the process can start the given number of threads."""
    gate, ended = threading.Lock(), threading.Semaphore(0)

    def wait() -> None:
        with gate:
            ended.release()

    started = 0
    # Block each new thread until all have started, to test that they can run at the same time.
    gate.acquire()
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
    """Raise Exhausted unless the process can start the threads that gRPC needs for its first
    channel.
    """
    # gRPC sizes its thread pool with this formula, in `MakeThreadPool`.
    pool = min(max(os.cpu_count() or 1, 4), 16)
    check_room(pool + 2 + THREADS_OF_A_CALL)


# -- Monkey patching: gRPC may hang if gevent, eventlet or a mock has replaced Python's threads


_INIT = "grpc.experimental.gevent"
_QUEUE = queue.SimpleQueue
"""The `SimpleQueue` class at import time. It is saved to detect whether gevent has patched the
class since then, which would break communication between this package's threads and greenlets.
"""


def check_python() -> None:
    """Raise ClientClosed if the interpreter is shutting down."""
    if sys.is_finalizing():
        raise ClientClosed("cannot make a call: the Python interpreter is shutting down")


def check_threads() -> None:
    """Raise InvalidRequest if eventlet is active, or if gevent is set up in a way that makes gRPC
    hang.
    """
    if _has_patched("gevent.monkey", "is_module_patched", "threading"):
        if queue.SimpleQueue is not _QUEUE:
            raise InvalidRequest(
                "gevent has replaced Python's threads after kvraft_client was imported, and calls "
                "would hang: call monkey.patch_all() at the very start of the program"
            )
        if _INIT not in sys.modules:
            raise InvalidRequest(
                "gevent has replaced Python's threads, and gRPC would hang: call "
                f"{_INIT}.init_gevent() after monkey.patch_all() and before the first client"
            )
    _refuse_eventlet()


def check_thread_class() -> None:
    """Raise InvalidRequest if a test has mocked `threading.Thread`."""
    if not isinstance(threading.Thread, type):
        raise InvalidRequest(
            "a test has replaced threading.Thread, and gRPC would hang: patch only the module "
            "under test, or connect the client before patching"
        )


def check_loop() -> None:
    """Raise InvalidRequest if gevent or eventlet is active, because gRPC's asyncio API hangs with
    either.
    """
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
    """Writes a backup to `FILE.*.partial`, and renames it on `commit`. An existing FILE stays
    intact until then.
    """

    def __init__(self, path: str | os.PathLike[str]) -> None:
        """Open the temporary file that receives the backup until it is complete."""
        if not os.fspath(path):
            raise InvalidRequest("the backup path is empty: pass the path of a file")
        self.path = Path(path)
        # Look for a trailing slash in the original string, because `Path` removes trailing slashes.
        if platforms.names_a_directory(os.fspath(path)):
            raise InvalidRequest(f"cannot write {path}: the path names a directory, not a file")
        if not self.path.name or (self.path.exists() and not self.path.is_file()):
            # The path must be a regular file. Otherwise, renaming the finished backup to this path
            # could replace a device such as /dev/null.
            raise InvalidRequest(f"cannot write {self.path}: it exists and is not an ordinary file")
        # Resolve symbolic links, so that the backup replaces the link's target rather than the
        # link. The temporary file gets a random name, so that concurrent backups do not share a
        # file.
        self._target = Path(os.path.realpath(path))
        name = f"{self._target.name}.{secrets.token_hex(4)}.partial"
        self._partial = self._target.with_name(name)
        self._first, self._written = cluster_pb2.SnapshotResponse(), 0
        try:
            # Make the backup readable only by its owner, because it contains all keys and values.
            private = os.open(self._partial, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
            self._file: BinaryIO = os.fdopen(private, "wb")
        except FileNotFoundError as error:
            text = f"cannot write {self.path}: directory {self._target.parent} does not exist"
            raise InvalidRequest(text) from error
        except OSError as error:
            raise InvalidRequest(f"cannot write {self._partial}: {error.strerror}") from error

    def restart(self) -> None:
        """Discard the partial download before a retry, which receives a different snapshot."""
        self._file.seek(0)
        self._file.truncate()
        self._written = 0

    def write(self, part: cluster_pb2.SnapshotResponse) -> None:
        """Append one chunk. The first chunk carries the snapshot's metadata."""
        if self._written == 0:
            self._first = part
        with self._naming_the_file():
            self._file.write(part.chunk)
        self._written += len(part.chunk)

    def commit(self) -> SnapshotInfo:
        """Verify the length, fsync the file, and rename it. Blocks on disk I/O."""
        first, written = self._first, self._written
        if written == 0 or (first.total_bytes and written != first.total_bytes):
            raise Unavailable(
                f"the backup is incomplete: only {written} of {first.total_bytes} bytes were "
                "received"
            )
        with self._naming_the_file():
            self._file.flush()
            platforms.sync_file(self._file.fileno())
            self._file.close()
        self._partial.replace(self._target)
        platforms.sync_directory(self._target.parent)
        return SnapshotInfo(
            str(self.path), first.index, first.revision, written, first.is_incomplete
        )

    @contextmanager
    def _naming_the_file(self) -> Iterator[None]:
        """Add the backup's file name to any OSError that is raised in the `with` block."""
        try:
            yield
        except OSError as error:
            raise OSError(error.errno, error.strerror, str(self._partial)) from error

    def abort(self) -> None:
        """Remove the incomplete backup file. Does nothing if the backup was committed."""
        # Ignore errors, because closing flushes the buffer, which fails again if the disk is still
        # full.
        with suppress(OSError):
            self._file.close()
        self._partial.unlink(missing_ok=True)


class SnapshotStream:
    """Writes a backup to a stream such as a pipe, which cannot be rewound."""

    def __init__(self, stream: BinaryIO) -> None:
        """Write to `stream`, which stays open."""
        self._stream = stream
        self._info = SnapshotInfo("-", 0, 0, 0)
        self._total = 0

    def restart(self) -> None:
        """Raise Unavailable if a download is retried after data was already written to the
        stream.
        """
        if self._info.size_bytes:
            raise Unavailable(f"{self._broken_off()}; save it again")

    def write(self, part: cluster_pb2.SnapshotResponse) -> None:
        """Write one chunk. The first chunk carries the snapshot's metadata."""
        if not self._info.size_bytes:
            self._info = SnapshotInfo("-", part.index, part.revision, 0, part.is_incomplete)
            self._total = part.total_bytes
        self._stream.write(part.chunk)
        size_bytes = self._info.size_bytes + len(part.chunk)
        self._info = replace(self._info, size_bytes=size_bytes)

    def commit(self) -> SnapshotInfo:
        """Verify the length and flush the stream."""
        if not self._info.size_bytes or (self._total and self._info.size_bytes != self._total):
            raise Unavailable(f"{self._broken_off()}; save it again")
        self._stream.flush()
        return self._info

    def _broken_off(self) -> str:
        written = f"{self._info.size_bytes} of {self._total or 'all'} bytes"
        return f"the backup is incomplete: the connection was lost after {written}"

    def abort(self) -> None:
        """Do nothing, because data written to a stream cannot be removed."""


def target_of(file: str | os.PathLike[str] | BinaryIO) -> SnapshotFile | SnapshotStream:
    """Return the backup writer for a path or a stream."""
    return SnapshotFile(file) if isinstance(file, str | os.PathLike) else SnapshotStream(file)
