"""Finds a member of the cluster for a joining node that has no connection to any peer.

The node dials one address at a time, in this order: the `--join` addresses, the addresses in
`--peers` and in its log, and the addresses of members that have dialled it.

An empty node joins the first cluster that accepts it. The node therefore falls back on the later
addresses only if no member answers at the earlier ones, because they may lead to another cluster.
"""

from typing import Final

from kvraft.consensus.interface import ANY_MEMBER
from kvraft.consensus.membership.addresses import AddressBook
from kvraft.consensus.membership.claims import Claims
from kvraft.consensus.shared import Shared
from kvraft.problems import Code, Problem

FALLBACK_S: Final = 3.0
"""Time for which a node dials only its `--join` addresses. Members redial a refused connection at
least once in this time, so the node also learns whether more than one cluster is dialling it.
"""


class JoinSearch:
    """Chooses the address that is dialled under the placeholder name `ANY_MEMBER`."""

    def __init__(self, shared: Shared, book: AddressBook, claims: Claims) -> None:
        self._runtime = shared.runtime
        self._book = book
        self._claims = claims
        self.address = ""
        """The address that is being dialled; empty while the node is not searching."""
        self._tried: set[str] = set()  # the addresses that were dialled in the current round
        self._refusing: dict[str, Problem] = {}  # why a member refused the last dial of an address
        self._fallback_at: float | None = None

    @property
    def refusal(self) -> Problem | None:
        """Why a member refused this node; kept while other addresses are dialled."""
        return next(iter(self._refusing.values()), None)

    def dial_next(self) -> None:
        """Dial the first address that this round has not tried, or else start a new round."""
        if self._fallback_at is None:
            self._fallback_at = self._runtime.now() + FALLBACK_S
        candidates = self._candidates(may_fall_back=self._runtime.now() >= self._fallback_at)
        if self._tried.issuperset(candidates):
            self._tried.clear()
        address = next((each for each in candidates if each not in self._tried), "")
        if address:
            self._tried.add(address)
            self._runtime.dial_at(ANY_MEMBER, address)
        elif self.address:
            self._runtime.forget(ANY_MEMBER)
        self.address = address

    def on_dial_failed(self, address: str, refusal: Problem | None) -> None:
        if address == self.address:
            self._refusing.pop(address, None)
            if refusal is not None and _is_from_member(refusal):
                self._refusing[address] = refusal
                if address in self._book.settings.joins:
                    self._fallback_at = None  # wait again if that member stops answering
            self.dial_next()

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
        callers = self._claims.callers
        if self._refusing.keys() & known or len({each.cluster_id for each in callers}) > 1:
            return known
        return [*known, *(each.address for each in callers if each.address)]


def _is_from_member(refusal: Problem) -> bool:
    """Return whether a refusal comes from a cluster that this node may be meant to join.

    A former member's machine can run with an empty data directory, and then has no cluster ID.
    """
    is_empty = refusal.fields.get("cluster_id") == f"{0:016x}"
    codes = (Code.NOT_A_MEMBER, Code.WRONG_ADDRESS, Code.FORMER_ADDRESS)
    return refusal.code in codes and not is_empty
