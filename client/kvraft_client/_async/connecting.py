"""Keeps a slow connection attempt running while its call tries the next endpoints."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial

from kvraft_client._async.attempts import AttemptError, no_node_responded
from kvraft_client._async.monitor import EndpointMonitor
from kvraft_client._async.optional_tasks import OptionalTasks
from kvraft_client._backends import aio as backend
from kvraft_client._policy.retry import Attempts

PROBE_LIMITS = 3
"""A connection attempt continues for this multiple of a probe's usual timeout."""
START_S = 0.2
"""Time after which a call stops waiting for its task to get the client's lock. A call from a signal
handler or a finaliser may have interrupted the holder of that lock.
"""


@dataclass(slots=True)
class _Dial:
    """The probe of an endpoint that has no connection yet."""

    started: backend.Event = field(default_factory=backend.Event)
    is_over: bool = False
    has_succeeded: bool = False
    error: AttemptError | None = None


class Connector:
    """Probes endpoints in the background. The client's lock protects all attributes."""

    def __init__(self, monitor: EndpointMonitor) -> None:
        self._state, self._probes = monitor.state, monitor.probes
        self._dials: dict[str, _Dial] = {}
        self._waiting: dict[backend.Event, None] = {}
        self._tasks = OptionalTasks(self._state, monitor.channels.nesting, "kvraft connect")

    async def reach(self, address: str, limit_s: float, attempts: Attempts) -> str | None:
        """Probe an endpoint, and return it or an earlier endpoint of the call, whichever responds
        first. Return None if the probe must be repeated. Raises AttemptError.
        """
        state, news = self._state, backend.Event()
        until = state.now() + limit_s
        try:
            with state.lock:
                self._tasks.reap()
                self._waiting[news] = None
                own = self._dials.get(address) or self._begin(address, limit_s)
                dials = {it: self._dials[it] for it in attempts.unreached if it in self._dials}
            self._tasks.start()
            while await backend.wait(own.started, min(START_S, limit_s / 2)):
                news.clear()
                is_over = own.is_over
                for each, dial in ((address, own), *dials.items()):
                    if dial.has_succeeded:
                        return each
                if is_over:
                    break
                if not await backend.wait(news, until - state.now()):
                    raise no_node_responded(address)
        finally:
            self._waiting.pop(news, None)
        if own.error is not None:
            raise AttemptError(own.error.failure) from own.error.__cause__
        # The task could not run. The call's own probe either works, or raises the reason.
        return address if await self._probes.ask(address, max(0.0, until - state.now())) else None

    @contextmanager
    def cancellable(self, address: str) -> Iterator[None]:
        """If a call is cancelled while it waits for a connection, let the next call try elsewhere.
        A program with a short timeout of its own would otherwise never pass a frozen node.
        """
        try:
            yield
        except BaseException as error:
            if not isinstance(error, Exception):
                with self._state.lock:
                    failure = no_node_responded(address).failure
                    self._state.endpoints.attempt_failed(failure, self._state.now(), lambda: 1.0)
            raise

    async def stop(self) -> None:
        """Wait briefly for the tasks of a closed client to exit."""
        await self._tasks.stop()

    def _begin(self, address: str, limit_s: float) -> _Dial:
        usual_s = max(limit_s, PROBE_LIMITS * self._state.config.retry.probe_s)
        dial, limit_s = _Dial(), self._state.endpoints.links.limit_s(address, usual_s)
        self._tasks.add(partial(self._run, address, dial, limit_s), partial(self._end, address))
        return self._dials.setdefault(address, dial)

    async def _run(self, address: str, dial: _Dial, limit_s: float) -> None:
        with self._state.lock:
            dial.started.set()
        try:
            dial.has_succeeded = await self._probes.ask(address, limit_s)
        except AttemptError as error:
            dial.error = error.with_traceback(None)

    def _end(self, address: str) -> None:
        dial = self._dials.pop(address)
        dial.is_over = True
        for each in (dial.started, *self._waiting):
            each.set()
