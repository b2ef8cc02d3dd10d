"""Detects calls of the sync client that start inside another call on the same thread.

A `__del__` method or a signal handler can interrupt a thread at any point. If such code calls the
client, the new call must not wait for the interrupted call, so it gets separate connections
(`Caller.here`). A call made on one of gRPC's I/O threads also gets separate connections, because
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
    __slots__ = ("_callers", "servants")

    servants: "WeakSet[threading.Thread]"
    """The threads that do gRPC's I/O for these connections."""
    _callers: set[object]
    """The activities that may be using a gRPC thread: the IDs of threads that are inside a call,
    and the streams that have not received a message yet.
    """

    inside = True
    """Whether this thread is inside a call. The default is True, to be safe if a `__del__` method
    calls the client before `__init__` has run on this thread.
    """

    def __init__(self) -> None:
        """Initialise the thread-local state. Runs once in each thread that uses this object."""
        if not hasattr(self, "servants"):
            self.servants, self._callers = WeakSet(), set()
        thread = threading.current_thread()
        serves = isinstance(thread, Serving) and thread.serves is self
        # gRPC may have just started this thread for a pending call. Such a thread is not registered
        # yet, so recognise it by its call stack.
        self.inside = serves or (bool(self._callers) and _is_of_grpc())
        self._is_servant = False

    def serve(self) -> None:
        """Mark the current thread as a gRPC I/O thread, so that a client call made on this thread
        uses separate connections.
        """
        if not self._is_servant:
            self._is_servant = self.inside = True
            self.servants.add(threading.current_thread())

    def expect(self, stream: object) -> None:
        """Register a stream that has just started, because gRPC may handle its first message on a
        thread that is not registered yet.
        """
        self._callers.add(stream)

    def heard(self, stream: object) -> None:
        """Unregister a stream after its first message, or after it has closed."""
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


class Serving(threading.Thread):
    """A thread that does I/O for a client's connections. A call on those connections must never run
    on this thread, because the call would wait for itself.
    """

    def __init__(self, run: Callable[[], None], name: str, serves: Nesting) -> None:
        super().__init__(target=run, name=name, daemon=True)
        self.serves = serves
