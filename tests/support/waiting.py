"""Waiting for what another thread or process does."""

import threading
import time


def until(condition, limit_s=30.0):
    """Return the first true result of `condition`; fail if there is none within `limit_s`.

    A slow poll, such as a whole command, is followed by an equally long pause.
    """
    polled = time.monotonic()
    deadline = polled + limit_s
    while not (value := condition()):
        now = time.monotonic()
        assert now < deadline, "the condition never became true"
        threading.Event().wait(max(0.005, now - polled))
        polled = time.monotonic()
    return value
