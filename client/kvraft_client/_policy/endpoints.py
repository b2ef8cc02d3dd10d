"""Chooses the endpoint for each attempt.

The client learns each node's name from response headers, and the leader's name from Status and
NOT_LEADER responses. Unless discovery is enabled, the client connects only to configured
addresses, because an advertised address may be unreachable or may bypass a proxy.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field

from kvraft_client._policy.failures import Failure, Trait
from kvraft_client._policy.links import Links
from kvraft_client._policy.redial import Redials
from kvraft_client._policy.silence import Doubt, Pace

COOL_DOWN_FIRST_S = 0.2
"""Initial time for which an unreachable endpoint is skipped. An election takes about this long."""
COOL_DOWN_MAX_S = 5.0
"""Maximum time for which an unreachable endpoint is skipped. The time doubles with each failure."""
REASK_S = 0.1
"""While the leader is unknown, the minimum interval between status requests that ask the same
endpoint for the leader.
"""


@dataclass(slots=True)
class _EndpointState:
    """The node name, cluster ID and recent failures of one endpoint."""

    name: str | None = None
    is_shared: bool = False
    """Whether several nodes have responded at this address, as behind a proxy."""
    named_at: float = float("-inf")
    """The time of the latest response that has named the node."""
    term: int = 0
    """The Raft term in the endpoint's latest response."""
    pace: Pace = field(default_factory=Pace)
    failures: int = 0
    failed_at: float = float("-inf")
    """The time of the latest failure. It counts only while `failures` is not 0."""
    avoid_until: float = 0.0
    asked_at: float = float("-inf")
    contact_at: float = float("-inf")
    cluster_id: int = 0
    """The cluster ID that the endpoint last reported, or 0 if it has reported none."""
    has_left: bool = False
    """Whether the endpoint used to belong to the client's cluster, and now reports a different
    cluster.
    """
    redials: Redials = field(default_factory=Redials)


class Endpoints:
    """Tracks the health, node name and cluster of each endpoint, and chooses the endpoint for each
    attempt.
    """

    def __init__(self, addresses: Sequence[str], quiet_s: float) -> None:
        """Start with the first address as the preferred endpoint.

        After `quiet_s` idle seconds, an endpoint gets a health check before the next mutation.
        Without the check, a mutation sent to a dead endpoint would have an unknown outcome.
        """
        if not addresses:
            raise ValueError("at least one endpoint is needed")
        self._known = {address: _EndpointState() for address in addresses}
        """The state of each endpoint. Addresses that are no longer in use stay here, because calls
        to them may still be in progress.
        """
        self.addresses = tuple(self._known)
        """The endpoints in use. These are the configured endpoints, unless endpoint discovery has
        replaced them.
        """
        self.links = Links()
        self._quiet_s = quiet_s
        self._current = addresses[0]
        self._term = 0
        self.cluster_id = 0
        """The ID of the client's cluster, or 0 if not known yet."""
        self.leader: str | None = None
        """Name of the leader, as last reported."""
        self._leads_at = ""
        """The leader's advertised client address. Only a hint, because this client may reach the
        same node at a different address.
        """

    def names(self) -> dict[str, str | None]:
        """Return the endpoints in use, each with its node's name, or None if the name is
        unknown.
        """
        return {address: self._known[address].name for address in self.addresses}

    def use(self, names: Mapping[str, str | None]) -> None:
        """Replace the endpoints in use. `names` maps each address to its node's name, or to None if
        the name is unknown.

        Everything known about a removed endpoint is forgotten. If another cluster later reuses the
        address, the client then cannot mistake that cluster for a restored copy of its own.
        """
        for address in self._known.keys() - names.keys():
            self._known[address] = _EndpointState()
        for address, name in names.items():
            known = self._known.setdefault(address, _EndpointState())
            if name not in (None, known.name):
                self._known[address] = _EndpointState(name, cluster_id=self.cluster_id)
        self.addresses = tuple(names)
        if self._current not in names:
            self._current = self.addresses[0]

    def patience(self, jitter: float) -> float:
        """Return a random factor between 1 and 2 for the timeout of the client's first connection.
        `jitter` is a random number in [0, 1).

        When many clients start together, the node responds slowly. With equal timeouts, they would
        all fail over at the same moment.
        """
        is_new = all(each.name is None for each in self._known.values())
        return 1 + jitter if is_new and not self.links.is_distant else 1.0

    def choose(self, now: float, tried: Collection[str] = ()) -> str | None:
        """Return the best endpoint that is not in `tried`, or None if all endpoints were tried."""
        current = self._known[self._current]
        leads = current.name is not None and current.name == self.leader
        if leads and not tried and now >= current.avoid_until:
            return self._current  # Fast path: the current endpoint is the leader.
        candidates = [address for address in self.addresses if address not in tried]
        if not candidates:
            return None
        return min(candidates, key=lambda address: self._rank(address, now))

    def _rank(self, address: str, now: float) -> tuple[bool, bool, int, float, bool]:
        """After its cool-down, a failed endpoint still comes last, unless it probably leads."""
        known = self._known[address]
        is_strange = known.cluster_id not in (0, self.cluster_id)
        is_avoided = now < known.avoid_until
        failed_at = known.failed_at if known.failures else float("-inf")
        is_other = address != self._current
        return (is_strange, is_avoided, self._distance(address), failed_at, is_other)

    def _distance(self, address: str) -> int:
        """Rank an endpoint by how likely it is to be the leader, from 0 (certain) to 3 (a known
        follower).
        """
        name = self._known[address].name
        if self.leader is None or name == self.leader:
            return 0
        if name is not None:
            return 3
        return 1 if address == self._leads_at else 2

    def wants_probe(self, address: str, now: float, *, ready: bool, mutation: bool) -> bool:
        """Whether to check the endpoint with a status request before sending the actual request."""
        known = self._known[address]
        if not ready or known.name is None:
            return True
        if mutation and now - known.contact_at > self._quiet_s:
            return True
        if now >= known.redials.due_at or (known.failures and known.redials.is_suspect):
            return True
        return self.leader is None and now - known.asked_at > REASK_S

    def redials(self, address: str) -> Redials:
        """Return the schedule of new connections to an endpoint."""
        return self._known[address].redials

    def probing(self, address: str, now: float) -> None:
        """Record that a status request was sent to an endpoint, so that concurrent calls do not
        send another.
        """
        self._known[address].asked_at = now

    def answered(self, address: str, node: str, term: int, now: float) -> None:
        """Update an endpoint's state from a response header. A newer term invalidates the known
        leader.
        """
        known = self._known[address]
        known.failures = 0
        known.avoid_until = 0.0
        known.contact_at, known.term = now, term
        self._current = address
        if node:
            known.named_at = now
            if node != known.name:
                self.reached(address, node)
                known.name = node
        if term > self._term:
            self._term = term
            self.leader = None
            for each in self._known.values():
                each.asked_at = float("-inf")

    def reached(self, address: str, node: str) -> None:
        """Record the node that any stream to an endpoint has reached; "" is an unknown one."""
        known = self._known[address]
        known.is_shared |= known.name not in (None, node)

    def name(self, address: str) -> str | None:
        """Return the node that has last responded at an address, which need not be an endpoint."""
        return self._known[address].name if address in self._known else None

    def is_shared(self, address: str) -> bool:
        """Return whether an endpoint is known to lead to several nodes."""
        return address in self._known and self._known[address].is_shared

    def observed(self, address: str, node: str, term: int, now: float) -> None:
        """Like `answered`, for a background request, which must not attract the client's calls."""
        current = self._current
        self.answered(address, node, term, now)
        self._current = current

    def pace(self, address: str) -> Pace:
        """Return the record of an endpoint's response times."""
        return self._known[address].pace

    def expect_crowd(self, now: float) -> None:
        """Postpone the checks for silence, because all clients return together after an outage."""
        for each in self._known.values():
            each.pace.spare(now)

    def last_contact(self, address: str, node: str) -> float:
        """Return the time of an endpoint's latest response, or -inf unless it came from `node`."""
        known = self._known[address]
        if known.name != node:
            return float("-inf")
        return known.named_at if known.is_shared else known.contact_at  # An error names no node.

    def is_quiet(self, address: str, since: float) -> bool:
        """Return whether an endpoint with one node has neither responded nor failed for a time."""
        known = self._known[address]
        return not known.is_shared and max(known.contact_at, known.failed_at) < since

    def doubt(self, address: str, node: str, term: int, now: float) -> Doubt | None:
        """Return a new check of a node, by default of the endpoint's latest. Return None if its
        name is unknown, because other nodes can then say nothing about it.
        """
        known = self._known[address]
        if not (node := node or known.name or ""):
            return None
        term = max(term, known.term) if node == known.name else term
        return Doubt(node, term, known.pace.due_s(now), now)

    def witnesses(self, busy: Collection[str]) -> list[str]:
        """Return the endpoints to ask about a silent node. The leader alone knows enough."""
        free = [address for address in self.addresses if address not in busy]
        return [it for it in free if self.leader and self._known[it].name == self.leader] or free

    def left(self, address: str, now: float) -> None:
        """Skip an endpoint for the longest cool-down, because there is evidence against it."""
        self.failed(address, now, 0.0)
        known = self._known[address]
        known.avoid_until = now + COOL_DOWN_MAX_S
        known.redials.suspect(now, len(self.addresses))

    def on_response(self, address: str, now: float) -> None:
        """Record that the node at an endpoint responded, even if with an error."""
        self._known[address].contact_at = now

    def is_of(self, address: str, cluster_id: int) -> bool:
        """Record an endpoint's cluster ID, and return whether the client may use the endpoint.

        An endpoint with a different cluster ID is normally misconfigured, and is not used. The
        exception is a restored or recreated cluster: once the endpoints that switched to the new ID
        outnumber those that still have the old ID, the client adopts the new ID.
        """
        known = self._known[address]
        if cluster_id == 0 or known.cluster_id == cluster_id == self.cluster_id:
            return True  # A node that does not know its cluster ID yet reports 0.
        if self.cluster_id == 0:
            if address not in self.addresses:
                return False  # A late response from the cluster that preceded a redirection.
            self.cluster_id = cluster_id
        known.has_left = cluster_id != self.cluster_id and (
            known.has_left or known.cluster_id == self.cluster_id
        )
        known.cluster_id = cluster_id
        if cluster_id == self.cluster_id:
            return True
        every = self._known.values()
        left = sum(each.cluster_id == self.cluster_id for each in every)
        gone = sum(each.has_left and each.cluster_id == cluster_id for each in every)
        if 0 < left >= gone:
            return False
        self.cluster_id = cluster_id
        for each in every:
            each.has_left = False
        # Raft terms start again in the new cluster, so forget the old term and leader.
        self._term, self.leader = 0, None
        return True

    def foreign_endpoints(self) -> str:
        """Return a message that names the endpoints of other clusters, or "" if there are none."""
        every = self._known.items()
        own = [address for address, each in every if each.cluster_id == self.cluster_id]
        others = [address for address, each in every if each.cluster_id not in (0, self.cluster_id)]
        if not own or not others:
            return ""
        verb = "is" if len(others) == 1 else "are"
        return f"{', '.join(others)} {verb} in a different cluster than {own[0]}"

    def successor(self, addresses: Sequence[str]) -> Endpoints:
        """Return a tracker for another cluster's endpoints. It accepts reports about this tracker's
        addresses too, because calls to them may still be in progress.
        """
        tracker = Endpoints([*addresses, *self._known], self._quiet_s)
        tracker.use(dict.fromkeys(addresses))
        return tracker

    def recall(self, other: Endpoints) -> None:
        """Copy the endpoints in use and their cluster IDs from another instance."""
        self.cluster_id = other.cluster_id
        self.use(dict.fromkeys(other.addresses))
        for address in self.addresses:
            self._known[address].cluster_id = other._known[address].cluster_id

    def leader_is(self, name: str | None, term: int, endpoint: str = "") -> None:
        """Record the leader that a node has reported. Reports from older terms are ignored.

        `endpoint` is the leader's advertised address. The client prefers that address if it cannot
        identify the leader among its endpoints by name.
        """
        if term >= self._term and name is not None:
            self.leader, self._leads_at = name, endpoint

    def attempt_failed(self, failure: Failure, now: float, random: Callable[[], float]) -> None:
        """Record what the failure of a call's attempt shows about its endpoint."""
        if failure.is_node_unavailable:
            self.redials(failure.endpoint).suspect(now, len(self.addresses))
        if failure.reason is None:
            self.failed(failure.endpoint, now, random())
            return
        self.on_response(failure.endpoint, now)
        if failure.has(Trait.REDIRECTS):
            self.refused(failure.endpoint, failure.leader)

    def refused(self, address: str, leader: str | None) -> None:
        """Handle NOT_LEADER or NO_QUORUM from an endpoint. `leader` is the node's hint about the
        current leader.
        """
        if leader is not None and leader != self._known[address].name:
            self.leader = leader
        elif self._known[address].name == self.leader:
            self.leader = None

    def failed(self, address: str, now: float, jitter: float) -> None:
        """Skip an endpoint for a while, because it was unreachable or timed out.

        If one broken connection makes several calls fail, only one failure is counted. `jitter`, a
        random number in [0, 1), keeps clients from all returning to the endpoint at once.
        """
        known = self._known[address]
        if now >= known.avoid_until:
            known.failures += 1
            pause = min(COOL_DOWN_MAX_S, COOL_DOWN_FIRST_S * 2.0 ** min(known.failures - 1, 10))
            known.avoid_until = now + pause * (0.5 + jitter / 2)
        known.contact_at, known.failed_at = float("-inf"), now
        if known.name == self.leader:
            self.leader = None
