"""Decides how long a new connection may take. Not thread-safe.

A frozen node and a distant node look alike for the first second. A client therefore gives up a
connection early, so that it passes a frozen node quickly, and is patient with the next connection.
"""

from kvraft_client._policy.failures import Failure

NEAR_S = 0.3
"""Time within which the status of a near node arrives. The usual limits suffice for such a node."""
SLOW_CONNECT_S = 4.0
"""gRPC's timeout for a connection over a slow link. TCP, TLS 1.2 and HTTP/2 take four round trips.
"""
SLOW_REQUEST_S = 5.0
"""Timeout of the first request over a slow link, which includes the connection."""
LOGIN_TIMEOUTS = 2
"""Number of timeouts after which a login gets the longer limits too. A call does not try other
endpoints during a login, and two of five nodes may be frozen.
"""


class Links:
    """What one client knows about the links to its endpoints."""

    def __init__(self) -> None:
        self._near: set[str] = set()
        self._slow: set[str] = set()
        self._timeouts = 0

    @property
    def is_distant(self) -> bool:
        """Whether some link may be slow, and the client has found no near node."""
        return bool(self._slow) and not self._near

    def is_slow(self, address: str) -> bool:
        """Return whether a new connection to an endpoint gets the longer limits."""
        return address in self._slow or self.is_distant

    def is_slow_for_login(self, address: str) -> bool:
        """Return whether a login at an endpoint gets the longer limits."""
        return self._timeouts >= LOGIN_TIMEOUTS and self.is_slow(address)

    def limit_s(self, address: str, usual_s: float) -> float:
        """Return the timeout of a request that may have to connect first."""
        return max(usual_s, SLOW_REQUEST_S) if self.is_slow(address) else usual_s

    def measured(self, address: str, seconds: float) -> None:
        """Record the duration of a status request."""
        if seconds < NEAR_S:
            self._near.add(address)
            self._slow.discard(address)
            self._timeouts = 0

    def failed(self, failure: Failure) -> None:
        """Record a failed request. A refusal or a response says nothing about the link."""
        is_answered = failure.reason is not None or failure.is_refusal or failure.is_misconfigured
        if not (failure.sent or is_answered):
            self._slow.add(failure.endpoint)
            self._timeouts += 1

    def allow_for(self, address: str) -> None:
        """Give the next connections to an endpoint the longer limits, without a timeout first."""
        self._slow.add(address)
        self._timeouts += LOGIN_TIMEOUTS
