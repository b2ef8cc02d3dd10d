"""Detects calls of the sync client that start inside another call on the same thread.

A `__del__` method or a signal handler can interrupt a thread at any point. If such code calls the
client, the new call must not wait for the interrupted call, so it gets separate connections
(`Caller.for_current_thread`). So does a call made on one of gRPC's I/O threads, because
other calls depend on that thread.
"""

import sys
import threading
from collections.abc import Callable
from weakref import WeakSet


class Nesting(threading.local):
    """Tracks whether each thread is currently inside a call that uses one client's connections."""

    # In a `threading.local`, attributes in `__slots__` are shared by all threads, and all other
    # attributes are thread-local.
    __slots__ = ("_callers", "io_threads")

    io_threads: WeakSet[threading.Thread]
    """The threads that do gRPC's I/O for these connections."""
    _callers: set[object]
    """The IDs of the threads that are inside a client call, and the streams that are waiting for
    their first message. While this set is not empty, gRPC may start new I/O threads.
    """

    inside = True
    """Whether this thread is inside a client call. True is the safe default, because a `__del__`
    method may call the client before this thread's state has been initialised.
    """

    def __init__(self) -> None:
        """Initialise the thread-local state. Runs once in each thread that uses this object."""
        if not hasattr(self, "io_threads"):
            self.io_threads, self._callers = WeakSet(), set()
        thread = threading.current_thread()
        serves = isinstance(thread, IoThread) and thread.serves is self
        # This may be an I/O thread that gRPC has just started. Such a thread can be recognised only
        # by its call stack.
        self.inside = serves or (bool(self._callers) and _is_of_grpc())
        self._is_io_thread = False

    def serve(self) -> None:
        """Mark the current thread as a gRPC I/O thread, so that a client call made on this thread
        uses separate connections.
        """
        if not self._is_io_thread:
            self._is_io_thread = self.inside = True
            self.io_threads.add(threading.current_thread())

    def expect(self, stream: object) -> None:
        """Record that a stream has started. Until the stream's first message, any new thread may be
        one of gRPC's I/O threads.
        """
        self._callers.add(stream)

    def on_response(self, stream: object) -> None:
        """Record that a new stream has received its first message or has closed."""
        self._callers.discard(stream)

    def enter(self) -> bool:
        """Mark the current thread as inside a call. Return the previous state, which the caller
        must pass to `leave`.
        """
        before, self.inside = self.inside, True
        if not before:
            self._callers.add(threading.get_ident())
        return before

    def leave(self, before: bool) -> None:  # noqa: FBT001 - the result of `enter`
        """Restore the state that `enter` returned."""
        if not before:
            self._callers.discard(threading.get_ident())
        self.inside = before


def _is_of_grpc() -> bool:
    """Return whether the current thread is one of gRPC's threads for channel events or stream
    requests.
    """
    bodies = ("channel_spin", "consume_request_iterator")
    frame = sys._getframe()  # noqa: SLF001 - the thread has no name or type of its own
    while frame.f_back is not None and frame.f_code.co_name not in bodies:
        frame = frame.f_back
    return frame.f_code.co_name in bodies


class IoThread(threading.Thread):
    """A thread that does the I/O for a client's connections. A client call made on this thread must
    use other connections, or it would deadlock.
    """

    def __init__(self, run: Callable[[], None], name: str, serves: Nesting) -> None:
        super().__init__(target=run, name=name, daemon=True)
        self.serves = serves
