"""Renews the leases of an `AsyncClient` from a thread while its event loop is blocked.

A coroutine that computes for a long time or makes a blocking call stalls the loop, and with it the
normal lease renewals.
"""

import asyncio
import logging
import threading
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Protocol

from kvraft.v1 import lease_pb2, lock_pb2
from kvraft_client.config import ClientConfig
from kvraft_client.policy.progress import (
    ATTACH_S,
    RENEWALS_PER_TTL,
    RENEWED_TOGETHER,
    Acquisition,
    Phase,
)
from kvraft_client.rpc import CONFIRM, KEEP_ALIVE

if TYPE_CHECKING:
    from kvraft_client._backends.threads import Channel
    from kvraft_client._sync.caller import Caller as ThreadCaller

_LOG = logging.getLogger("kvraft_client")
POLL_SHARE = 0.1
"""Interval at which the watchdog thread checks the event loop, as a fraction of the shortest lease
TTL.

The loop counts as blocked if it runs no callback for one interval. With this value, a blocked loop
is detected while every lease still has about half of its TTL left.
"""


class Connections(Protocol):
    """The internals of the asyncio client that the watchdog thread may safely use."""

    config: ClientConfig
    lock: Any
    now: Callable[[], float]

    @property
    def addresses(self) -> tuple[str, ...]:
        """The addresses of the endpoints that the client currently uses."""

    @property
    def is_closed(self) -> bool:
        """Whether the client was closed."""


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
    def next_renewal(self) -> float:
        """The time at which the next renewal is due."""

    def renewed(self, response: lease_pb2.KeepAliveResponse, sent_at: float, /) -> None:
        """Record the response to a renewal."""


class Grant(Protocol):
    """The interface through which the watchdog thread confirms to the store that the client has
    received a lock.
    """

    policy: Acquisition
    key: bytes
    confirmed_at: float | None


class LoopWatchdog:
    """A watchdog thread that keeps a client's leases and locks alive while its event loop is
    blocked.

    Lock requests that are still waiting are not kept alive. A blocked coroutine could not use the
    lock, so the lock should go to the next waiter.
    """

    def __init__(self, caller: Connections) -> None:
        self._caller = caller
        config = caller.config
        # The watchdog is disabled if the application passed a custom channel factory (`network`).
        # That factory opens asyncio channels, which the watchdog thread cannot use.
        self._limit_s = config.max_block_s if config.network is None else 0.0
        self._leases: set[HeldLease] = set()
        self._grants: set[Grant] = set()
        self._shortest_s = ATTACH_S
        """The shortest deadline that the watchdog must meet, in seconds: either a lease's TTL or
        the store's time limit for confirming a new lock.
        """
        self._loop: asyncio.AbstractEventLoop
        self._is_watching = False
        self._news = threading.Event()
        """Wakes the watchdog thread when a lease with a shorter TTL is added, or when the client is
        closed.
        """

    def keep(self, lease: HeldLease) -> None:
        """Renew a lease whenever the event loop is blocked, until the lease is lost or revoked."""
        self._look_after(self._leases, lease)
        if lease.ttl < self._shortest_s:
            self._news.set()

    def confirm(self, grant: Grant) -> None:
        """Register a new lock that the client must still confirm to the store. If the event loop is
        blocked, the watchdog thread sends the confirmation.

        A lock with its own lease needs no registration, because a lease renewal confirms that lock.
        """
        self._look_after(self._grants, grant)

    def close(self) -> None:
        """Wake the watchdog thread, so that it exits after the client was closed."""
        self._news.set()

    def _look_after(self, kept: set[Any], new: object) -> None:
        if not self._limit_s:
            return
        with self._caller.lock:
            kept.add(new)
            if self._is_watching:
                return
            self._loop = asyncio.get_running_loop()
            thread = threading.Thread(target=self._watch, name="kvraft late loop", daemon=True)
            try:
                thread.start()
            # The process cannot start more threads. The client tries again when the next lease is
            # granted.
            except RuntimeError as error:
                _LOG.debug(
                    "could not start the thread that renews leases while the event loop is "
                    "blocked: %s",
                    error,
                )
            else:
                self._is_watching = True

    def _watch(self) -> None:
        while True:
            self._news.clear()
            with self._caller.lock:
                pause_s = self._pause_s()
                if not pause_s:
                    self._is_watching = False
                    return
            turned, asked_at = threading.Event(), self._caller.now()
            try:
                self._loop.call_soon_threadsafe(turned.set)
            except RuntimeError:  # The event loop has just been closed.
                continue
            # Do not wait for `turned` itself, which would wake this thread twice in each interval.
            if not self._news.wait(pause_s) and not turned.is_set():
                self._renew_while_blocked(turned, asked_at)

    def _pause_s(self) -> float:
        """Return the seconds until the next check of the event loop, or 0 if the watchdog thread
        should exit. Also forget lost leases, and locks that no longer need a confirmation.
        """
        with self._caller.lock:
            self._leases -= {each for each in self._leases if not each.remaining_s}
            self._grants -= {
                each for each in self._grants if each.policy.phase is not Phase.GRANTED
            }
            is_over = self._caller.is_closed or self._loop.is_closed()
            if is_over or not (self._leases or self._grants):
                return 0.0
            self._shortest_s = min([ATTACH_S, *(each.ttl for each in self._leases)])
            return self._shortest_s * POLL_SHARE

    def _renew_while_blocked(self, turned: threading.Event, blocked_at: float) -> None:
        """Keep leases and locks alive until the event loop runs again, for at most `max_block`
        seconds.
        """
        from kvraft_client._sync.caller import Caller  # noqa: PLC0415 - rarely needed

        config = replace(self._caller.config, endpoints=self._caller.addresses)
        with closing(Caller(config)) as own:
            while self._caller.now() < blocked_at + self._limit_s:
                pause_s = self._pause_s()
                if not pause_s:
                    return
                try:
                    self._send(own, blocked_at)
                except Exception as failed:  # noqa: BLE001 - the next attempt may succeed
                    _LOG.debug("the leases of a blocked event loop were not renewed: %s", failed)
                if turned.wait(pause_s):
                    return
        _LOG.warning(
            "the event loop has been blocked for %g s: its leases and locks are no longer renewed",
            self._limit_s,
        )
        while (pause_s := self._pause_s()) and not turned.wait(pause_s):
            pass

    def _send(self, own: "ThreadCaller", blocked_at: float) -> None:
        """Renew leases and confirm newly granted locks on behalf of the blocked event loop.

        Every lease is renewed once right away, and then whenever its renewal is due. Expired leases
        are ignored here; the event loop reports them when it resumes.
        """
        limit_s, now = min(self._shortest_s / RENEWALS_PER_TTL, own.config.timeout_s), own.now()
        due = [
            each
            for each in sorted(self._leases, key=lambda each: each.next_renewal)
            if (each.renewed_at or 0.0) <= blocked_at or each.next_renewal <= now
        ]
        for first in range(0, len(due), RENEWED_TOGETHER):
            self._renew(own, due[first : first + RENEWED_TOGETHER], limit_s)
        for grant in list(self._grants):
            confirmed = own.call(CONFIRM, lock_pb2.ConfirmRequest(key=grant.key), timeout=limit_s)
            if confirmed.result.held:
                grant.confirmed_at = confirmed.sent_at
            self._grants.discard(grant)

    def _renew(self, own: "ThreadCaller", leases: Sequence[HeldLease], limit_s: float) -> None:
        requests = [lease_pb2.KeepAliveRequest(lease_id=each.id) for each in leases]

        def send(channel: "Channel", left_s: float) -> Sequence[lease_pb2.KeepAliveResponse]:
            responses = channel.together(KEEP_ALIVE, requests, left_s)
            own.learn(channel.address, responses[0].header)
            return responses

        answer = own.run(KEEP_ALIVE.effect, send, timeout=limit_s, attempt_s=limit_s / 2)
        for lease, response in zip(leases, answer.result, strict=True):
            if response.ttl_ms and response.header.cluster_id == lease.cluster_id:
                lease.renewed(response, answer.sent_at)
            else:
                self._leases.discard(lease)
