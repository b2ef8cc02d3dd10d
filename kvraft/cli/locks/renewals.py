"""Frequent renewals for the lease of a command that runs under a lock.

The command is stopped a whole grace period before its lease can expire, so an outage must be
noticed to have ended within a fraction of a second. The client's own renewals are too rare for
that, and an existing connection may need seconds to recover: TCP and gRPC both back off. The
client's renewals remain as a fallback, for example for very slow links.
"""

import threading
from dataclasses import replace
from typing import Self

from kvraft.v1 import lease_pb2
from kvraft_client._sync.caller import Caller
from kvraft_client._sync.leases import Lease
from kvraft_client.errors import KvraftError
from kvraft_client.rpc import KEEP_ALIVE

RENEWALS_PER_TTL = 20
"""With the default TTL and grace period, the command is stopped 4.5 s after the last renewal. The
interval of 0.5 s and an outage of 3 s leave 1 s for reconnecting.
"""
INTERVAL_MIN_S, INTERVAL_MAX_S = 0.2, 5.0
"""Bounds of the interval: each renewal is a log entry, and a failed one should be repeated soon."""
ATTEMPT_S = 2.5
"""Time limit of one renewal: enough to give up on a silent endpoint and reach another one."""


class FrequentRenewals:
    """Renews a lease at once, and then frequently until the end of its `with` block.

    While a renewal is unanswered, further ones start on new connections, every half interval.
    """

    def __init__(self, lease: Lease) -> None:
        """Prepare the renewals; nothing is sent yet."""
        self._lease = lease
        self._interval_s = min(max(lease.ttl / RENEWALS_PER_TTL, INTERVAL_MIN_S), INTERVAL_MAX_S)
        self._stopping = threading.Event()
        self._lock = threading.Lock()
        self._idle: Caller | None = lease.caller
        """Connections that carried the last successful renewal, unless they are in use."""
        self._opened: set[Caller] = set()
        """Connections that were opened here, and must be closed here."""
        self._scheduler = threading.Thread(target=self._schedule, daemon=True)

    def __enter__(self) -> Self:
        self._scheduler.start()
        return self

    def __exit__(self, *_error: object) -> None:
        self._stopping.set()
        self._scheduler.join()
        with self._lock:
            opened = list(self._opened)
        for caller in opened:
            self._close(caller)

    def _schedule(self) -> None:
        due_in_s = 0.0
        while not self._stopping.wait(due_in_s):
            threading.Thread(target=self._renew, args=(self._take(),), daemon=True).start()
            self._stopping.wait(self._interval_s / 2)
            due_at = (self._lease.renewed_at or 0.0) + self._interval_s
            due_in_s = max(0.0, due_at - self._lease.caller.now())

    def _take(self) -> Caller:
        """Return the idle connections, or new ones."""
        with self._lock:
            caller, self._idle = self._idle, None
            if caller is None:
                caller = Caller(replace(self._lease.caller.config, discover=False))
                self._opened.add(caller)
        return caller

    def _renew(self, caller: Caller) -> None:
        request = lease_pb2.KeepAliveRequest(lease_id=self._lease.id)
        try:
            answer = caller.call(KEEP_ALIVE, request, timeout=ATTEMPT_S)
        except KvraftError:
            self._close(caller)
            return
        # New connections accept any cluster, and one wrong endpoint must not end the lease.
        if answer.result.header.cluster_id != self._lease.cluster_id:
            self._close(caller)
            return
        self._lease.renewed(answer.result, answer.sent_at)
        with self._lock:
            previous, self._idle = self._idle, caller
        if previous is not None:
            self._close(previous)

    def _close(self, caller: Caller) -> None:
        """Close connections, except those of the lease's own client."""
        with self._lock:
            if caller not in self._opened:
                return
            self._opened.remove(caller)
        caller.close()
