"""Finds a member of the cluster for a node that has `--join` and no connection to any peer.

The node dials one address at a time, in this order: the `--join` addresses, the addresses in
`--peers` and in its log, and the addresses of members that have dialled it.

An empty node joins the first cluster that accepts it. The node therefore falls back on the later
addresses only if no member answers at the earlier ones, because they may lead to another cluster.
"""

from typing import Final

from kvraft.consensus.interface import ANY_MEMBER, Hello
from kvraft.consensus.membership.addresses import AddressBook
from kvraft.consensus.shared import Shared
from kvraft.problems import Code, Problem

FALLBACK_S: Final = 3.0
"""Time for which a node dials only its `--join` addresses. Members redial a refused connection at
least once in this time, so the node also learns whether more than one cluster is dialling it.
"""
_CALLER_S: Final = 10.0
"""Time for which the address of a member that has dialled this node remains a candidate."""


class JoinSearch:
    """Chooses the address that is dialled under the placeholder name `ANY_MEMBER`."""

    def __init__(self, shared: Shared, book: AddressBook) -> None:
        self._runtime = shared.runtime
        self._book = book
        self.address = ""
        """The address that is being dialled; empty while the node is not searching."""
        self._tried: set[str] = set()  # the addresses that were dialled in the current round
        self._refusing: dict[str, Problem] = {}  # why a member refused the last dial of an address
        self._callers: dict[str, tuple[int, float]] = {}
        """Maps the address of each member that dialled this node to its cluster ID and the time."""
        self._fallback_at: float | None = None

    @property
    def refusal(self) -> Problem | None:
        """The refusal of a member, which stays relevant while other addresses are dialled."""
        return next(iter(self._refusing.values()), None)

    def dial_next(self) -> None:
        """Dial the first address that this round has not tried, or else start a new round."""
        if self._fallback_at is None:
            self._fallback_at = self._runtime.now() + FALLBACK_S
        candidates = self._candidates(may_fall_back=self._runtime.now() >= self._fallback_at)
        if self._tried.issuperset(candidates):
            self._tried.clear()
        self.address = next(each for each in candidates if each not in self._tried)
        self._tried.add(self.address)
        self._runtime.dial_at(ANY_MEMBER, self.address)

    def on_dial_failed(self, address: str, refusal: Problem | None) -> None:
        if address == self.address:
            self._refusing.pop(address, None)
            if refusal is not None and _is_from_member(refusal):
                self._refusing[address] = refusal
                if address in self._book.settings.joins:
                    self._fallback_at = None  # wait again if that member stops answering
            self.dial_next()

    def on_stranger(self, hello: Hello) -> None:
        """Remember a node whose cluster lists this node as a member."""
        if hello.address:
            self._forget_old_callers()
            self._callers[hello.address] = hello.cluster_id, self._runtime.now()

    def reset(self) -> None:
        """Start the next search at the `--join` addresses, because a peer is connected now."""
        self._tried.clear()
        self._refusing.clear()
        self._fallback_at = None

    def _candidates(self, *, may_fall_back: bool) -> list[str]:
        joins = self._book.settings.joins
        if not may_fall_back or self._refusing.keys() & joins:
            return joins
        known = [*joins, *self._book.known()]
        self._forget_old_callers()
        clusters = {cluster_id for cluster_id, _ in self._callers.values()}
        if self._refusing.keys() & known or len(clusters) > 1:
            return known
        return [*known, *self._callers]

    def _forget_old_callers(self) -> None:
        since = self._runtime.now() - _CALLER_S
        self._callers = {at: call for at, call in self._callers.items() if call[1] > since}


def _is_from_member(refusal: Problem) -> bool:
    """Return whether a refusal comes from a cluster that this node may be meant to join.

    A former member's machine can run with an empty data directory, and then has no cluster ID.
    """
    is_empty = refusal.fields.get("cluster_id") == f"{0:016x}"
    codes = (Code.NOT_A_MEMBER, Code.WRONG_ADDRESS, Code.FORMER_ADDRESS)
    return refusal.code in codes and not is_empty
