"""Event loops in threads, on which the clients of a run execute."""

import asyncio
import threading
from typing import Any

STOP_SECONDS = 5.0
"""Time limit for cancelling an event loop's remaining tasks at shutdown."""


class Loops:
    """Provides the event loops on which workload clients run.

    All clients normally share one loop, because gRPC wakes every loop of a process for each
    message. If the plan pauses individual clients, each client gets its own loop.
    """

    def __init__(self, *, own: bool) -> None:
        self._own = own
        self._running: list[tuple[asyncio.AbstractEventLoop, threading.Thread]] = []

    def get(self) -> asyncio.AbstractEventLoop:
        """Return the event loop on which the next workload client should run."""
        if self._own or not self._running:
            loop = asyncio.new_event_loop()
            loop.set_exception_handler(_log_error)
            thread = threading.Thread(target=loop.run_forever, name="clients", daemon=True)
            thread.start()
            self._running.append((loop, thread))
        return self._running[-1][0]

    def close(self) -> None:
        """Stop and close the event loops.

        All loops are stopped before any is closed, because they share gRPC's completion queue.
        """
        for loop, _ in self._running:
            asyncio.run_coroutine_threadsafe(_end(loop), loop)
        for _, thread in self._running:
            thread.join(STOP_SECONDS)
        for loop, thread in self._running:
            if not thread.is_alive():
                loop.close()
        self._running = []


async def _end(loop: asyncio.AbstractEventLoop) -> None:
    others = asyncio.all_tasks() - {asyncio.current_task()}
    for task in others:
        task.cancel()
    await asyncio.gather(*others, return_exceptions=True)
    loop.stop()


def _log_error(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Log an event loop's unhandled errors, except BlockingIOError.

    That error is harmless: it occurs when several loops race to read gRPC's shared wakeup socket.
    """
    if not isinstance(context.get("exception"), BlockingIOError):
        loop.default_exception_handler(context)
