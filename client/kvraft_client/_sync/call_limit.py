# Generated from _async/call_limit.py by scripts/generate_sync_client.py: do not edit.
"""Limits the number of calls that a client works on at once. The others wait in order of arrival.

Without a limit, starting a burst of calls could take longer than the timeout of their attempts. All
attempts would then expire, and so would their retries.
"""

from collections import OrderedDict

from kvraft_client._backends import threads as backend
from kvraft_client._wire.pipeline import CALLS_MAX

ADMITTED_MAX = CALLS_MAX
"""Maximum number of admitted calls. They fill a pipeline without forming a queue in it, which would
delay keepalives.
"""


class CallLimit:
    """The admitted and the waiting calls of one kind. Any hashable object can stand for a call.

    No lock is taken unless a call waits, so racing threads can slightly exceed the limit.

    A call that ends removes itself from `admitted`, and then calls `admit_waiting`. A method for
    the removal would leak the slot if Ctrl-C arrived at its start.
    """

    def __init__(self) -> None:
        self.admitted: set[object] = set()
        self._waiting: OrderedDict[object, backend.Event] = OrderedDict()
        self._lock = backend.Lock()

    def enter(self, call: object) -> bool:
        """Admit a call if it need not wait, and return whether it was admitted."""
        if self._waiting or len(self.admitted) >= ADMITTED_MAX:
            return False
        self.admitted.add(call)
        return True

    def wait(self, call: object, limit_s: float) -> bool:
        """Wait until a call is admitted. Return False on timeout."""
        admitted = backend.Event()
        try:
            with self._lock:
                self._waiting[call] = admitted
                self._admit_waiting()
            return backend.wait(admitted, limit_s)
        finally:
            with self._lock:
                self._waiting.pop(call, None)

    def admit_waiting(self) -> None:
        """Give the free slots to the calls that have waited longest."""
        if self._waiting:
            with self._lock:
                self._admit_waiting()

    def _admit_waiting(self) -> None:
        while self._waiting and len(self.admitted) < ADMITTED_MAX:
            call, admitted = self._waiting.popitem(last=False)
            self.admitted.add(call)
            admitted.set()
