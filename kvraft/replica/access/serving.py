"""The rule for when a node may serve its local state, and the access mode that the node enforces.

1. A node that has never caught up with its cluster serves no data from local state. The node may be
   replaying entries from before access control was switched on.
2. After each start, etcd's API serves no local state until a read barrier has passed, because its
   clients take any response for the present.
3. A node that has confirmed access control does not fall back to an older mode after a crash.

The serving floor in the data directory makes 1 and 3 survive a restart. Reads that a read barrier
has confirmed need no rule. Status, health and recovery do not count as data.
"""

from typing import Final, Protocol

from kvraft.consensus.interface import ServingFloor
from kvraft.core.checks.rights import AccessDenial
from kvraft.core.format.access_commands import Mode
from kvraft.core.format.commands import Reason
from kvraft.core.format.results import Refused
from kvraft.core.view import StoreView

LOCKED: Final = AccessDenial(
    Refused(
        Reason.UNAUTHENTICATED,
        "this node requires access control, and accepts only its recovery token until it has"
        " applied `kvraft access on`; give that token with --token-file to run `kvraft bootstrap`"
        " (only in a new cluster), to create an administrator, and to run `kvraft access on`",
    )
)
_ON: Final = Mode.ON


class FloorStore(Protocol):
    """The part of `Consensus` that stores the log position to replay before serving data."""

    @property
    def serving_floor(self) -> ServingFloor: ...

    def raise_floor(self, index: int, *, is_caught_up: bool, is_closed: bool) -> None: ...


class Serving:
    """Decides what one node may serve. Only the replica calls the methods that start with `on_`."""

    def __init__(self, floors: FloorStore, store: StoreView, *, requires_access: bool) -> None:
        self._floors, self._store = floors, store
        self.requires_access = requires_access
        """Whether the node refuses unauthenticated clients in every access mode
        (`--require-access-control`).
        """
        self.is_current = False
        """Whether a read barrier has passed since this process started."""

    @property
    def has_caught_up(self) -> bool:
        """Whether the local state is at least as new as when this node first caught up."""
        return self.is_current or (
            self._floors.serving_floor.is_caught_up and not self._is_behind()
        )

    @property
    def mode(self) -> Mode:
        """The access mode that this node enforces; it can be stricter than the replicated mode."""
        if self.requires_access:
            return _ON
        if not self.is_current and self._floors.serving_floor.is_closed and self._is_behind():
            return _ON
        return self._store.access.mode

    @property
    def is_locked(self) -> bool:
        """Whether the node has `--require-access-control`, but the replicated mode is not ON.

        The state machine would then let any user do anything, so only the recovery token is
        accepted.
        """
        return self.requires_access and self._store.access.mode is not _ON

    def on_barrier(self) -> None:
        """Record that a read barrier has passed. Call this before any read gets the result."""
        if not self.has_caught_up:
            self._raise_floor(is_caught_up=True)
        self.is_current = True

    def on_closed(self) -> None:
        """Record on disk that access control has been switched on.

        Call this before any request sees the new mode.
        """
        floor = self._floors.serving_floor
        if self._store.index > floor.log_index:  # otherwise the node is replaying its log
            self._raise_floor(is_caught_up=floor.is_caught_up)

    def _is_behind(self) -> bool:
        return self._store.index < self._floors.serving_floor.log_index

    def _raise_floor(self, *, is_caught_up: bool) -> None:
        store = self._store
        is_closed = store.access.mode is _ON
        self._floors.raise_floor(store.index, is_caught_up=is_caught_up, is_closed=is_closed)
