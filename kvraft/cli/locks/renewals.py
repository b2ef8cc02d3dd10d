"""Frequent lease renewals for a command that runs under a lock.

The command is stopped shortly before its lease can expire. To survive an outage, the lease must
therefore be renewed as soon as the cluster is back. The client library renews too rarely for that,
and its connections may need seconds to recover, because TCP and gRPC both back off. The library's
renewals continue as a fallback, for example on very slow links.
"""

import threading
from dataclasses import replace
from typing import Self

from kvraft.v1 import lease_pb2
from kvraft_client._sync.caller import Caller
from kvraft_client._sync.leases import Lease
from kvraft_client._wire.rpc import KEEP_ALIVE
from kvraft_client.errors import KvraftError

RENEWALS_PER_TTL = 20
"""Number of lease renewals per TTL. By default, the lease is renewed every 0.5 s, and the command
is stopped 4.5 s after the last renewal. An outage of 3 s therefore leaves 1 s for reconnecting.
"""
INTERVAL_MIN_S, INTERVAL_MAX_S = 0.2, 5.0
"""Bounds of the lease renewal interval, which trade Raft log entries against recovery time."""
ATTEMPT_S = 2.5
"""Timeout of one renewal: enough to give up on an unresponsive endpoint and reach another."""


class FrequentRenewals:
    """A context manager that renews a lease on entry, and then at short intervals.

    If a renewal gets no response within half an interval, another is sent on a new connection.
    """

    def __init__(self, lease: Lease) -> None:
        self._lease = lease
        self._interval_s = min(max(lease.ttl / RENEWALS_PER_TTL, INTERVAL_MIN_S), INTERVAL_MAX_S)
        self._stopping = threading.Event()
        self._lock = threading.Lock()
        self._idle: Caller | None = lease._caller
        """The connection pool to use for the next lease renewal; None while it is in use."""
        self._opened: set[Caller] = set()
        """Connections that this object opened and must close."""
        self._scheduler = threading.Thread(target=self._schedule, daemon=True)

    def __enter__(self) -> Self:
        self._scheduler.start()
        return self

    def __exit__(self, *_error: object) -> None:
        self.stop()
        self._scheduler.join()

    def stop(self) -> None:
        """End the renewals and close their connections, without waiting for either."""
        self._stopping.set()

    def _schedule(self) -> None:
        due_in_s = 0.0
        while not self._stopping.wait(due_in_s):
            threading.Thread(target=self._renew, args=(self._take(),), daemon=True).start()
            self._stopping.wait(self._interval_s / 2)
            due_at = (self._lease.renewed_at or 0.0) + self._interval_s
            due_in_s = max(0.0, due_at - self._lease._caller.now())
        with self._lock:
            opened = list(self._opened)
        for caller in opened:
            self._close(caller)

    def _take(self) -> Caller:
        with self._lock:
            caller, self._idle = self._idle, None
            if caller is None:
                caller = Caller(replace(self._lease._caller.config, discover=False))
                self._opened.add(caller)
        return caller

    def _renew(self, caller: Caller) -> None:
        request = lease_pb2.KeepAliveRequest(lease_id=self._lease.id)
        try:
            answer = caller.call(KEEP_ALIVE, request, timeout=ATTEMPT_S)
        except KvraftError:
            self._close(caller)
            return
        # A new connection may have reached a different cluster. If so, ignore the response.
        if answer.result.header.cluster_id != self._lease.cluster_id:
            self._close(caller)
            return
        self._lease._renewed(answer.result, answer.sent_at)
        with self._lock:
            previous, self._idle = self._idle, caller
        if previous is not None:
            self._close(previous)

    def _close(self, caller: Caller) -> None:
        with self._lock:
            if caller not in self._opened:
                return
            self._opened.remove(caller)
        caller.close()
