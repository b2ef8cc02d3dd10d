"""Detects calls of the sync client that start inside another call on the same thread.

Finalisers and signal handlers can run between any two steps of a thread. If they call the client,
they must not wait for the call that they interrupted. A nested call therefore gets separate
connections (`Caller.here`). The same applies to a call made on an I/O thread that other calls
depend on.
"""

import sys
import threading
from collections.abc import Callable
from weakref import WeakSet


class Nesting(threading.local):
    """Tracks, per thread, whether the thread is inside a call on one Caller's connections."""

    # Slots are shared by all threads; the other attributes are thread-local.
    __slots__ = ("_callers", "servants")

    servants: "WeakSet[threading.Thread]"
    """The threads that do gRPC's I/O for these connections."""
    _callers: set[object]
    """The IDs of the threads that are inside a call, and the streams that await their first
    message.
    """

    inside = True
    """Whether this thread is inside a call. True until `__init__` has run, because a finaliser may
    call the client before then.
    """

    def __init__(self) -> None:
        """Initialise the thread-local state. Runs once in each thread that uses this object."""
        if not hasattr(self, "servants"):
            self.servants, self._callers = WeakSet(), set()
        thread = threading.current_thread()
        serves = isinstance(thread, Serving) and thread.serves is self
        # This may be a new gRPC thread for a pending call, on which `serve` has not been called
        # yet.
        self.inside = serves or (bool(self._callers) and _is_of_grpc())
        self._is_servant = False

    def serve(self) -> None:
        """Mark the current thread as an I/O thread that calls depend on."""
        if not self._is_servant:
            self._is_servant = self.inside = True
            self.servants.add(threading.current_thread())

    def expect(self, stream: object) -> None:
        """Register a stream whose first message may be handled on a new gRPC thread."""
        self._callers.add(stream)

    def heard(self, stream: object) -> None:
        """Unregister a stream after its first message, or after it has closed."""
        self._callers.discard(stream)

    def enter(self) -> bool:
        """Mark the current thread as inside a call, and return the previous state for `leave`."""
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
    """An I/O thread of one Caller's connections. A call on those connections must never block this
    thread.
    """

    def __init__(self, run: Callable[[], None], name: str, serves: Nesting) -> None:
        super().__init__(target=run, name=name, daemon=True)
        self.serves = serves
