"""Keeps a second `with` block away from an object that is in use."""

import threading

from kvraft_client.errors import InvalidRequest


class BlockGuard:
    """Admits one user of an object at a time, and refuses the others without waiting.

    The guard also works between threads and in signal handlers. An object that is meant for a
    single block calls `leave` only if its entry has failed.
    """

    __slots__ = ("_in_use",)

    def __init__(self) -> None:
        self._in_use = threading.Lock()

    @property
    def is_entered(self) -> bool:
        """Whether `enter` has succeeded since the last `leave`."""
        return self._in_use.locked()

    def enter(self, refusal: str) -> None:
        """Mark the object as in use. If it already is, raise InvalidRequest with `refusal`."""
        if not self._in_use.acquire(blocking=False):
            raise InvalidRequest(refusal)

    def leave(self) -> None:
        """Admit the next user. Does nothing if the object is not in use."""
        if self.is_entered:
            self._in_use.release()
