"""Detects calls of the sync client that start inside another call of the same thread.

The garbage collector runs finalisers, and Python runs signal handlers, between any two steps of a
thread. If they call the client, they cannot wait for the call that they interrupted. So such a
call gets its own connections (`Caller.here`), as does a call on a thread that other calls depend
on.
"""

import sys
import threading
from collections.abc import Callable
from weakref import WeakSet


class Nesting(threading.local):
    """Tracks whether this thread is inside a call on certain connections."""

    __slots__ = ("_callers", "servants")  # shared by all threads, unlike the attributes set below

    servants: "WeakSet[threading.Thread]"
    """The threads on which gRPC works for these connections."""
    _callers: set[object]
    """The threads that are inside a call."""

    inside = True
    """Whether this thread is; so until `__init__` knows, as a finaliser may call before that."""

    def __init__(self) -> None:
        """Initialise, in each thread that uses it."""
        if not hasattr(self, "servants"):
            self.servants, self._callers = WeakSet(), set()
        thread = threading.current_thread()
        serves = isinstance(thread, Serving) and thread.serves is self
        # gRPC may have started this thread for one of these calls without our code knowing yet.
        self.inside = serves or (bool(self._callers) and _is_of_grpc())
        self._is_servant = False

    def serve(self) -> None:
        """Note that gRPC works on this thread, and that calls depend on it."""
        if not self._is_servant:
            self._is_servant = self.inside = True
            self.servants.add(threading.current_thread())

    def expect(self, stream: object) -> None:
        """Take note of a stream whose first message may come on a new thread of gRPC."""
        self._callers.add(stream)

    def heard(self, stream: object) -> None:
        """Take note that it came, or that none will."""
        self._callers.discard(stream)

    def enter(self) -> bool:
        """Begin a section that no other call may interrupt; return the argument for `leave`."""
        before, self.inside = self.inside, True
        if not before:
            self._callers.add(threading.get_ident())
        return before

    def leave(self, before: bool) -> None:  # noqa: FBT001 - it only hands it back
        """End the section."""
        if not before:
            self._callers.discard(threading.get_ident())
        self.inside = before


def _is_of_grpc() -> bool:
    """Whether gRPC handles the events of a channel on this thread, or sends a stream's messages."""
    bodies = ("channel_spin", "consume_request_iterator")
    frame = sys._getframe()  # noqa: SLF001 - the thread has no name or type of its own
    while frame.f_back is not None and frame.f_code.co_name not in bodies:
        frame = frame.f_back
    return frame.f_code.co_name in bodies


class Serving(threading.Thread):
    """A thread that calls on certain connections depend on, so none of them may block it."""

    def __init__(self, run: Callable[[], None], name: str, serves: Nesting) -> None:
        """Prepare the thread."""
        super().__init__(target=run, name=name, daemon=True)
        self.serves = serves
