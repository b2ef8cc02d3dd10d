"""Decides when the client opens another connection to an endpoint that fails to serve it.

One address can lead to several nodes, as a Kubernetes service, a load balancer or a DNS name with
several records does. Unless a gRPC proxy routes each stream, an open connection always leads to the
same node, so only a new connection can reach a different node.
"""

from math import inf

PAUSE_FIRST_S = 0.2
"""Time from a failure to the first new connection, and between the next connections. The election
after a leader's crash is shorter, and therefore causes no new connection.
"""
PAUSE_MAX_S = 2.0
"""Time between new connections during a long outage."""
QUICK_DIALS = 12
"""Number of new connections after which the pause between connections starts to double. If one of
three nodes behind an address has failed, the probability that this many connections all reach the
failed node is about 1 in 500,000.
"""


class Redials:
    """The schedule of new connections to one endpoint.

    All pauses are multiplied by the number of the client's endpoints, so that a client with many
    endpoints opens no more connections per second than a client with one.
    """

    def __init__(self) -> None:
        """Start with no new connection scheduled, because no call has failed yet."""
        self.due_at = inf
        """The earliest time for a new connection. Infinite while the current connection is
        considered healthy.
        """
        self._dials = 0

    @property
    def is_suspect(self) -> bool:
        """Whether a call has failed since the endpoint's node last reported a quorum."""
        return self.due_at < inf

    def suspect(self, now: float, endpoints: int) -> None:
        """Record that the endpoint's node has no quorum, or did not respond."""
        if not self.is_suspect:
            self.due_at = now + PAUSE_FIRST_S * endpoints

    def dialed(self, now: float, endpoints: int) -> None:
        """Record that the client has opened a new connection."""
        self._dials += 1
        doublings = min(max(0, self._dials - QUICK_DIALS), 10)
        self.due_at = now + min(PAUSE_MAX_S, PAUSE_FIRST_S * 2.0**doublings) * endpoints

    def trust(self) -> None:
        """Record that the endpoint's node has reported a quorum."""
        self.due_at, self._dials = inf, 0
