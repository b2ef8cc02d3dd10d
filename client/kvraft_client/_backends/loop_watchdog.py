"""Renews the leases of an `AsyncClient` from a thread while its event loop is blocked.

A coroutine that computes for a long time or makes a blocking call stalls the loop, and with it the
normal lease renewals.
"""

import asyncio
import logging
import threading
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from typing import Protocol

from kvraft.v1 import lease_pb2
from kvraft_client._backends.client_state import ClientState
from kvraft_client._policy.leases import RENEWALS_PER_TTL, RENEWED_TOGETHER
from kvraft_client._process.forks import reset_in_child
from kvraft_client._wire.rpc import KEEP_ALIVE
from kvraft_client.errors import PermissionDenied
lazy from kvraft_client._backends.threads import Channel
lazy from kvraft_client._sync.caller import Caller

_LOG = logging.getLogger("kvraft_client")
POLL_SHARE = 0.1
"""Interval at which the watchdog thread checks the event loop, as a fraction of the shortest lease
TTL.

The loop counts as blocked if it runs no callback for one interval. With this value, a blocked loop
is detected while every lease still has about half of its TTL left.
"""
POLLED_TTL_MAX_S = 10.0
"""Leases with a longer TTL are checked as often as leases with this TTL, so that the watchdog knows
to within a second when the event loop stopped.
"""
STAGGER_SHARE = 0.25
"""When an event loop is blocked, the renewals of its clients start one after the other. Each
lease's renewal starts within this fraction of the lease's remaining time, regardless of the number
of clients.
"""


class HeldLease(Protocol):
    """The interface through which the watchdog thread renews a lease."""

    cluster_id: int

    @property
    def id(self) -> int:
        """The lease's ID."""

    @property
    def ttl(self) -> float:
        """The TTL in seconds."""

    @property
    def remaining_s(self) -> float:
        """Seconds for which the lease is guaranteed to last. 0 once the lease is lost."""

    @property
    def renewed_at(self) -> float | None:
        """The time at which the last successful renewal was sent."""

    @property
    def _next_renewal(self) -> float:
        """The time at which the next renewal is due."""

    def _renewed(self, response: lease_pb2.KeepAliveResponse, sent_at: float, /) -> None:
        """Record the response to a renewal."""


def _start(run: Callable[[], None]) -> bool:
    """Run a function on a new thread. Return False if the process cannot start more threads."""
    try:
        threading.Thread(target=run, name="kvraft late loop", daemon=True).start()
    except RuntimeError as error:
        _LOG.debug(
            "could not start the thread that renews leases while the event loop is blocked: %s",
            error,
        )
        return False
    return True


class _LoopMonitor:
    """The thread that checks whether one event loop is blocked, on behalf of all clients on that
    loop.

    A loop with hundreds of clients may appear blocked merely because it is busy, for example during
    an outage. If all clients then opened new connections at once, they would keep the loop from
    catching up. The monitor therefore starts the clients' lease renewals one after the other, and
    stops as soon as the loop runs again.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self.news = threading.Event()
        """Wakes the thread when a client needs more frequent checks, or is closed."""
        self._lock = threading.RLock()
        self._clients: set[LoopWatchdog] = set()

    def add(self, client: LoopWatchdog) -> bool:
        """Start checking the loop for a client. Return False if no thread can be started."""
        with self._lock:
            if _monitors.get(self.loop) is not self:  # The monitor is new, or has just exited.
                if not _start(self._watch):
                    return False
                _monitors[self.loop] = self
            self._clients.add(client)
            return True

    def remove(self, client: LoopWatchdog) -> None:
        """Stop checking the loop for a client."""
        with self._lock:
            self._clients.discard(client)

    def _watch(self) -> None:
        while True:
            self.news.clear()
            with self._lock:
                if not self._clients:
                    del _monitors[self.loop]
                    return
            if pauses := self._pauses():
                self._check(min(pauses.values()))

    def _pauses(self) -> dict[LoopWatchdog, float]:
        """Return the check interval of each client that still needs checks."""
        with self._lock:
            clients = list(self._clients)
        return {each: pause_s for each in clients if (pause_s := each.poll_s())}

    def _check(self, pause_s: float) -> None:
        """Wait for `pause_s` seconds. If the event loop has run no callback in that time, renew its
        clients' leases until the loop runs again.
        """
        turned = threading.Event()
        with suppress(RuntimeError):  # The event loop has just been closed.
            self.loop.call_soon_threadsafe(turned.set)
            if not (self.news.wait(pause_s) or turned.is_set()):
                self.loop.call_soon_threadsafe(self.news.set)
                self._cover_all(turned, pause_s)

    def _cover_all(self, turned: threading.Event, blocked_s: float) -> None:
        """Start a lease renewal thread for each client of the blocked event loop, including clients
        that register while the loop is blocked.
        """
        covered: set[LoopWatchdog] = set()
        while True:
            self.news.clear()
            if turned.is_set() or not (pauses := self._pauses()):
                return
            waiting = sorted(pauses.keys() - covered, key=LoopWatchdog.remaining_s)
            for each in waiting:
                has_sent = threading.Event()
                if not turned.is_set() and _start(partial(each.cover, turned, blocked_s, has_sent)):
                    share_s = each.remaining_s() * STAGGER_SHARE / len(waiting)
                    has_sent.wait(min(blocked_s / 2, share_s))
            covered = set(pauses)
            self.news.wait(min(pauses.values()))


_monitors: dict[asyncio.AbstractEventLoop, _LoopMonitor] = {}
"""The monitors whose threads are running."""
reset_in_child(_monitors.clear)


class LoopWatchdog:
    """Keeps a client's leases and locks alive from a thread while its event loop is blocked.

    Lock requests that are still waiting are not kept alive. A blocked coroutine could not use the
    lock, so the lock should go to the next waiter.
    """

    def __init__(self, state: ClientState) -> None:
        self._state = state
        config = state.config
        # The watchdog is disabled if the application passed a custom channel factory (`network`).
        # That factory opens asyncio channels, which the watchdog thread cannot use.
        self._limit_s = config.max_block_s if config.network is None else 0.0
        self._leases: set[HeldLease] = set()
        self._shortest_s = POLLED_TTL_MAX_S
        """The shortest TTL among the leases, in seconds."""
        self._loop: asyncio.AbstractEventLoop
        self._monitor: _LoopMonitor | None = None

    def keep(self, lease: HeldLease) -> None:
        """Renew a lease whenever the event loop is blocked, until the lease is lost or revoked."""
        self._track(lease)
        if lease.ttl < self._shortest_s:
            self._wake()

    def close(self) -> None:
        """Wake the watchdog thread, so that it notices that the client was closed."""
        self._wake()

    def _wake(self) -> None:
        if (monitor := self._monitor) is not None:
            monitor.news.set()

    def _track(self, lease: HeldLease) -> None:
        if not self._limit_s or self._state.config.simulated is not None:
            return
        with self._state.lock:
            self._leases.add(lease)
            if self._monitor is not None:
                return
            self._loop = asyncio.get_running_loop()
            monitor = self._monitor = _monitors.get(self._loop) or _LoopMonitor(self._loop)
            # The monitor may not have polled this client yet.
            self._shortest_s = POLLED_TTL_MAX_S
        if not monitor.add(self):
            self._monitor = None  # The process has no thread left, so the next lease tries again.

    def poll_s(self) -> float:
        """Return the seconds until the next check of the event loop. If the client needs no more
        checks, unregister it from the loop's monitor thread and return 0.
        """
        with self._state.lock:
            pause_s = self._pause_s()
            if not pause_s and self._monitor is not None:
                self._monitor.remove(self)
                self._monitor = None
            return pause_s

    def remaining_s(self) -> float:
        """Return the seconds until the first of the client's leases expires."""
        with self._state.lock:
            return min([self._limit_s, *(each.remaining_s for each in self._leases)])

    def _pause_s(self) -> float:
        """Return the seconds until the next check of the event loop, or 0 if this client needs no
        more checks. Also forget lost leases.
        """
        with self._state.lock:
            self._leases -= {each for each in self._leases if not each.remaining_s}
            is_over = self._state.is_closed or self._loop.is_closed()
            if is_over or not self._leases:
                return 0.0
            self._shortest_s = min([POLLED_TTL_MAX_S, *(each.ttl for each in self._leases)])
            return self._shortest_s * POLL_SHARE

    def cover(self, turned: threading.Event, blocked_s: float, has_sent: threading.Event) -> None:
        """Keep leases and locks alive while the event loop is blocked, for at most `max_block`
        seconds. The loop has already been blocked for `blocked_s` seconds, and sets `turned` when
        it runs again. This method sets `has_sent` after its first renewal attempt.
        """
        try:
            self._renew_while_blocked(turned, self._state.now() - blocked_s, has_sent)
        finally:
            has_sent.set()

    def _renew_while_blocked(
        self, turned: threading.Event, blocked_at: float, has_sent: threading.Event
    ) -> None:
        endpoints = dict.fromkeys((self._state.preferred, *self._state.addresses))
        config = replace(self._state.config, endpoints=tuple(endpoints), is_short_lived=True)
        with closing(Caller(config)) as own:
            while self._state.now() < blocked_at + self._limit_s:
                pause_s = self._pause_s()
                if not pause_s:
                    return
                try:
                    self._send(own, blocked_at)
                except Exception as failed:  # noqa: BLE001 - the next attempt may succeed
                    _LOG.debug("the leases of a blocked event loop were not renewed: %s", failed)
                has_sent.set()
                if turned.wait(pause_s):
                    return
        _LOG.warning(
            "the event loop has been blocked for %g s: its leases and locks are no longer renewed",
            self._limit_s,
        )

    def _send(self, own: Caller, blocked_at: float) -> None:
        """Renew leases on behalf of the blocked event loop.

        Every lease is renewed once right away, and then whenever its renewal is due. Expired leases
        are ignored here; the event loop reports them when it resumes.
        """
        limit_s, now = min(self._shortest_s / RENEWALS_PER_TTL, own.config.timeout_s), own.now()
        with self._state.lock:
            leases = list(self._leases)
        due = [
            each
            for each in sorted(leases, key=lambda each: each._next_renewal)
            if (each.renewed_at or 0.0) <= blocked_at or each._next_renewal <= now
        ]
        for first in range(0, len(due), RENEWED_TOGETHER):
            self._renew(own, due[first : first + RENEWED_TOGETHER], limit_s)

    def _renew(self, own: Caller, leases: Sequence[HeldLease], limit_s: float) -> None:
        requests = [lease_pb2.KeepAliveRequest(lease_id=each.id) for each in leases]

        def send(channel: Channel, left_s: float) -> Sequence[lease_pb2.KeepAliveResponse]:
            responses = channel.together(KEEP_ALIVE, requests, left_s)
            own.monitor.learn(channel.address, responses[0].header)
            return responses

        try:
            answer = own.run(KEEP_ALIVE.effect, send, timeout=limit_s, attempt_s=limit_s / 2)
        except PermissionDenied:  # One lease without a right must not end the others.
            if half := len(leases) // 2:
                self._renew(own, leases[:half], limit_s)
                self._renew(own, leases[half:], limit_s)
            else:
                with self._state.lock:
                    self._leases.discard(leases[0])
            return
        for lease, response in zip(leases, answer.result, strict=True):
            if response.ttl_ms and response.header.cluster_id == lease.cluster_id:
                lease._renewed(response, answer.sent_at)
            else:
                with self._state.lock:
                    self._leases.discard(lease)
