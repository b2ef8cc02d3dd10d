"""Renews the leases of an `AsyncClient` on a thread while its event loop is blocked.

A coroutine that computes, or calls something that blocks, holds up its loop and so all renewals.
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
LOOK_SHARE = 0.1
"""How often to look at the loop, as a share of the shortest TTL. If it does not turn in that time,
it is blocked: then half of the TTL is left, as a renewal is due after a third.
"""


class Connections(Protocol):
    """The part of the async `Caller` that another thread may use."""

    config: ClientConfig
    lock: Any
    now: Callable[[], float]

    @property
    def addresses(self) -> tuple[str, ...]:
        """The endpoints in use."""

    @property
    def is_closed(self) -> bool:
        """Whether the client was closed."""


class HeldLease(Protocol):
    """The part of `AsyncLease` that a renewal needs."""

    cluster_id: int

    @property
    def id(self) -> int:
        """The lease's ID."""

    @property
    def ttl(self) -> float:
        """The TTL in seconds."""

    @property
    def remaining_s(self) -> float:
        """The seconds for which the lease is certain to last; 0 once it has ended."""

    @property
    def renewed_at(self) -> float | None:
        """The time at which the last successful renewal was sent."""

    @property
    def next_renewal(self) -> float:
        """The time at which the next renewal is due."""

    def renewed(self, response: lease_pb2.KeepAliveResponse, sent_at: float, /) -> None:
        """Record the response to a renewal."""


class Grant(Protocol):
    """The part of a granted lock request that its confirmation needs."""

    policy: Acquisition
    key: bytes
    confirmed_at: float | None


class Standby:
    """Watches the event loop of one client while that holds leases or locks.

    It renews and confirms only what the program knows that it holds: a lock that is granted
    meanwhile to a waiting coroutine passes on, as that cannot use it.
    """

    def __init__(self, caller: Connections) -> None:
        """Start with nothing to keep."""
        self._caller = caller
        config = caller.config
        # A network given by the program is of asyncio, and serves no thread.
        self._limit_s = config.max_block_s if config.network is None else 0.0
        self._leases: set[HeldLease] = set()
        self._grants: set[Grant] = set()
        self._shortest_s = ATTACH_S
        """The shortest TTL; at most the time in which a grant must be confirmed."""
        self._loop: asyncio.AbstractEventLoop
        self._is_watching = False
        self._news = threading.Event()
        """Wakes the thread: a lease is shorter than all others, or the client was closed."""

    def keep(self, lease: HeldLease) -> None:
        """Renew a lease while the loop is blocked, until the lease ends."""
        self._look_after(self._leases, lease)
        if lease.ttl < self._shortest_s:
            self._news.set()

    def confirm(self, grant: Grant) -> None:
        """Confirm a grant that no renewal confirms."""
        self._look_after(self._grants, grant)

    def close(self) -> None:
        """Let the thread end, as the client was closed."""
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
            except RuntimeError as error:  # there can be no more; the next lease tries again
                _LOG.debug("nothing renews leases while the event loop is blocked: %s", error)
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
            except RuntimeError:  # it was closed just now
                continue
            if turned.wait(pause_s):
                self._news.wait(pause_s)
            else:
                self._stand_in(turned, asked_at)

    def _pause_s(self) -> float:
        """Forget what has ended; return the seconds until the next look. 0: nothing is left, or
        nobody can use it any more.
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
            return self._shortest_s * LOOK_SHARE

    def _stand_in(self, turned: threading.Event, blocked_at: float) -> None:
        """Do the loop's work until it turns, or has been blocked for too long."""
        from kvraft_client._sync.caller import Caller  # noqa: PLC0415 - hardly ever needed

        config = replace(self._caller.config, endpoints=self._caller.addresses)
        with closing(Caller(config)) as own:
            while self._caller.now() < blocked_at + self._limit_s:
                pause_s = self._pause_s()
                if not pause_s:
                    return
                try:
                    self._send(own, blocked_at)
                except Exception as failed:  # noqa: BLE001 - such as no thread to be had
                    _LOG.debug("the leases of a blocked event loop were not renewed: %s", failed)
                if turned.wait(pause_s):
                    return
        _LOG.warning(
            "the event loop has been blocked for %g s: its leases and locks end", self._limit_s
        )
        while (pause_s := self._pause_s()) and not turned.wait(pause_s):
            pass

    def _send(self, own: "ThreadCaller", blocked_at: float) -> None:
        """Renew and confirm everything once, then each lease when it is due.

        What has ended in the store is left to the loop, which tells the program.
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
