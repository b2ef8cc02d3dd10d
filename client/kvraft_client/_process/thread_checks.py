"""Checks that gRPC can use threads in this process."""

import _thread
import os
import queue
import sys
import threading
from functools import cache

from kvraft_client.errors import ClientClosed, Exhausted, InvalidRequest

# -- Thread limits: gRPC aborts or hangs if it cannot start a thread


THREADS_OF_A_CALL = 3
"""The number of threads that a streaming gRPC call needs: one in this package and two in gRPC."""
NO_THREAD = (
    "this process can start no more threads: raise its limit (ulimit -u, TasksMax= of a service, "
    "pids.max of a container)"
)


def check_thread_limit(threads: int = THREADS_OF_A_CALL) -> None:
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
def check_thread_limit_for_grpc() -> None:
    """Raise Exhausted unless the process can start the threads that gRPC needs for its first
    channel.
    """
    # gRPC sizes its thread pool with this formula, in `MakeThreadPool`.
    pool = min(max(os.cpu_count() or 1, 4), 16)
    check_thread_limit(pool + 2 + THREADS_OF_A_CALL)


# -- Monkey patching: gRPC may hang if gevent, eventlet or a mock has replaced Python's threads


_INIT = "grpc.experimental.gevent"
_QUEUE = queue.SimpleQueue
"""The `SimpleQueue` class at import time. It is saved to detect whether gevent has patched the
class since then, which would break communication between this package's threads and greenlets.
"""


def check_not_finalizing() -> None:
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
