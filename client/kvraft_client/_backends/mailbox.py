"""Passes messages to a thread that waits for them with a time limit."""

import threading
from collections import deque


class Mailbox[Message](deque[Message]):
    """A queue for one reader, which calls `wait` and then `popleft`. Ctrl-C during the wait
    therefore loses no message. Any thread, signal handler or finaliser may call `put`.

    The standard queues do not fit. Ctrl-C can leave the mutex of a `Queue` held, and can lose the
    message that `SimpleQueue.get` has just removed.
    """

    def __init__(self) -> None:
        self._signal = threading.Lock()
        """Unlocked if a message has arrived since the reader last woke up."""
        self._signal.acquire()

    def put(self, message: Message) -> None:
        """Add a message, and wake the reader."""
        self.append(message)
        try:  # noqa: SIM105 - every response passes here, and `suppress` is slower
            self._signal.release()
        except RuntimeError:  # The reader has not woken up since the previous message.
            pass

    def wait(self, timeout_s: float) -> bool:
        """Wait until the mailbox has a message. Return False on timeout."""
        # The signal of a message that was read without a wait causes one more iteration, at once.
        while not self:
            if timeout_s <= 0 or not self._signal.acquire(timeout=timeout_s):
                return bool(self)
        return True
