"""Runs calls to the store on daemon threads, so that an outage cannot block process exit."""

from collections.abc import Callable
from concurrent.futures import Future, wait
from threading import Thread
from typing import Any

from kvraft_client import shared
from kvraft_client._process.forks import reset_in_child
from kvraft_client._process.telemetry import mark_as_background

WAIT_S = 3.0
"""Maximum time to wait for a background call to the store, after a job or during shutdown."""

_pending: set[Future[Any]] = set()


def in_background[Result](function: Callable[[], Result]) -> Future[Result]:
    """Call a function on a new daemon thread, and return its future, which cannot be cancelled."""
    future: Future[Result] = Future()
    future.set_running_or_notify_cancel()
    _pending.add(future)
    future.add_done_callback(_pending.discard)

    def call() -> None:
        try:
            future.set_result(function())
        except Exception as error:  # noqa: BLE001 - the future raises it
            future.set_exception(error)

    def call_on_thread() -> None:
        mark_as_background()
        call()

    try:
        Thread(target=call_on_thread, name="kvraft-schedule-call", daemon=True).start()
    except RuntimeError:  # no thread can start during interpreter shutdown
        call()
    return future


def _wait_for_pending() -> None:
    """At exit, wait for pending calls to the store before the client closes. Otherwise a finished
    job might not be recorded as finished, and would be reported as crashed.
    """
    wait(_pending.copy(), WAIT_S)


shared.closing.append(_wait_for_pending)
reset_in_child(_pending.clear)
