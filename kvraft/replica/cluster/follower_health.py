"""The leader's view of which members are reachable and up to date."""

from collections import deque
from collections.abc import Container
from typing import Final, NamedTuple

from kvraft.consensus.interface import ConsensusStatus, PeerStatus

POLL_S: Final = 0.1
"""Interval between the leader's checks of the members."""
POLLS_KEPT: Final = 10
"""A member is up to date if it has all entries that were committed this many polls ago."""
USUAL_AGE_MS: Final = 100
"""Age that the newest acknowledged heartbeat reaches on a fast link: the heartbeat interval."""
OVERDUE_MS: Final = 200
"""A member is unreachable once its response to a heartbeat is this much later than usual."""
ROUNDING_S: Final = 0.01


class _Contact(NamedTuple):
    sent_at: float
    """The time at which the leader sent the newest heartbeat that the member had acknowledged."""
    age_ms: int


class Health(NamedTuple):
    """The members that are reachable, and those that are also up to date, including the leader."""

    reachable: frozenset[str]
    current: frozenset[str]
    alive: frozenset[str]
    """The reachable members, plus those whose heartbeat responses are later than usual but still
    early enough to sustain a quorum.
    """


class FollowerHealth:
    """Judges whether each member is reachable, relative to its recent heartbeat response times.

    A fixed limit would either count a slow member as dead although writes commit through it, or
    count a fast member as alive long after it has stopped.
    """

    def __init__(self, commit_index: int, contact_max_ms: int) -> None:
        """`contact_max_ms` is the longest heartbeat response delay that can sustain a quorum."""
        self._commits = deque([commit_index], maxlen=POLLS_KEPT)
        self._contact_max_ms = contact_max_ms
        self._contacts: dict[str, deque[_Contact]] = {}

    def poll(self, status: ConsensusStatus, now: float) -> None:
        """Record the commit index and each member's delay. Call this every `POLL_S` seconds."""
        self._commits.append(status.commit_index)
        before, self._contacts = self._contacts, {}
        for peer in status.peers:
            if peer.connected and peer.contact_age_ms is not None:
                kept = before.get(peer.name) or deque(maxlen=2 * POLLS_KEPT)
                kept.append(_Contact(now - peer.contact_age_ms / 1000, peer.contact_age_ms))
                self._contacts[peer.name] = kept

    def of(self, status: ConsensusStatus, storing: Container[str]) -> Health:
        """Judge the members. Only the peers in `storing` can count as up to date."""
        reachable = [peer for peer in status.peers if self._responds(peer)]
        current = [peer for peer in reachable if peer.match_index >= self._commits[0]]
        alive = [peer for peer in status.peers if self._is_alive(peer)]
        return Health(
            frozenset((status.name, *(peer.name for peer in reachable))),
            frozenset((status.name, *(peer.name for peer in current if peer.name in storing))),
            frozenset((status.name, *(peer.name for peer in alive))),
        )

    def _is_alive(self, peer: PeerStatus) -> bool:
        age_ms = peer.contact_age_ms
        return peer.connected and age_ms is not None and age_ms <= self._contact_max_ms

    def _responds(self, peer: PeerStatus) -> bool:
        if not peer.connected or peer.contact_age_ms is None:
            return False
        contacts = self._contacts.get(peer.name, deque())
        # A delay is usual if the member has responded again after it.
        usual = [it.age_ms for it in contacts if it.sent_at + ROUNDING_S < contacts[-1].sent_at]
        limit_ms = max([USUAL_AGE_MS, *usual]) + OVERDUE_MS
        return peer.contact_age_ms <= min(limit_ms, self._contact_max_ms)
