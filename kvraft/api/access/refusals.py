"""Counts and lists all requests that access control refuses, and notifies listeners of them."""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final, NamedTuple

from kvraft.core.format.access_commands import Grant
from kvraft.core.format.commands import Reason

LISTED: Final = 1_000
"""Maximum number of distinct refusals that a node lists."""
LISTED_PER_USER: Final = 100
"""Maximum number of listed refusals per user, so that one user cannot fill the list and hide the
refusals of other users.
"""
REASONS: Final = (Reason.UNAUTHENTICATED, Reason.PERMISSION_DENIED)


class DeniedRequest(NamedTuple):
    """A request that this node has refused, or would have refused outside dry-run mode."""

    user: str
    """Empty if the credential identifies no user."""
    address: str
    method: str
    """The method, such as "KVService/Put", or an HTTP path. Empty if unknown."""
    reason: Reason
    message: str
    """The text for the client. It contains names, but no value and no secret."""
    missing: Grant | None
    """The grant that the caller lacked, if any."""
    is_dry_run: bool
    """Whether the request was served nevertheless."""
    log_index: int
    """The log index of the state against which the request was authorized."""


@dataclass(slots=True)
class ListedRefusal:
    latest: DeniedRequest
    count: int = 0


class Refusals:
    """The refusals of one node."""

    def __init__(self, mode_index: Callable[[], int]) -> None:
        """`mode_index` returns the log index at which the access mode last changed."""
        self._mode_index, self._listed_since = mode_index, mode_index()
        self.listeners: list[Callable[[DeniedRequest], None]] = []
        """Functions that are called with each refusal, such as the audit log's."""
        self.totals = Counter({(reason, dry): 0 for reason in REASONS for dry in (False, True)})
        """The number of refusals since the node started, by reason and `is_dry_run`."""
        self._listed: dict[tuple[str, str], ListedRefusal] = {}
        self._per_user: Counter[str] = Counter()
        self._dropped = 0

    def add(self, refusal: DeniedRequest) -> None:
        # The use of another user's session is refused as SESSION_EXPIRED.
        reason = refusal.reason if refusal.reason in REASONS else Reason.PERMISSION_DENIED
        self.totals[reason, refusal.is_dry_run] += 1
        self._list(refusal)
        for listener in self.listeners:
            listener(refusal)

    def listed(self) -> tuple[list[ListedRefusal], int]:
        """Return the distinct refusals since the mode last changed, the most frequent first, and
        the number of refusals for which the list had no room.
        """
        self._follow_mode()
        return sorted(self._listed.values(), key=lambda each: -each.count), self._dropped

    def _list(self, refusal: DeniedRequest) -> None:
        self._follow_mode()
        # Only its host tells one client without a user from another.
        client = refusal.user or f"\0{refusal.address.rpartition(':')[0]}"
        row = self._listed.get((client, refusal.message))
        if row is None:
            if len(self._listed) >= LISTED or self._per_user[client] >= LISTED_PER_USER:
                self._dropped += 1
                return
            self._per_user[client] += 1
            row = self._listed[client, refusal.message] = ListedRefusal(refusal)
        row.latest, row.count = refusal, row.count + 1

    def _follow_mode(self) -> None:
        if (since := self._mode_index()) != self._listed_since:
            kept = {key: row for key, row in self._listed.items() if row.latest.log_index >= since}
            self._listed_since, self._listed, self._dropped = since, kept, 0
            self._per_user = Counter(client for client, _ in kept)
