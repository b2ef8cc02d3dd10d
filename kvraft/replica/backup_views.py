"""The frozen views from which backups are streamed, and the limit on the memory that they hold.

A view keeps the old record of every key that changes before the backup has sent that key. The
backup's reader sets the pace, so the node must be able to take a view away from a slow reader.
"""

from collections.abc import Iterator
from math import inf
from typing import Any

from kvraft.core.format.commands import Outcome, Reason
from kvraft.core.frozen import FrozenState
from kvraft.core.machine import StateMachine
from kvraft.replica.limits import BACKUP_MEMORY_SHARE, ReplicaLimits
from kvraft.replica.outcomes import RequestFailure


class BackupAbortedError(Exception):
    """The node has released a backup's view."""

    def __init__(self, failure: RequestFailure) -> None:
        self.failure = failure


class BackupView:
    """The state without its history. Read `sizes`, then `blocks`, and finally call `close`."""

    def __init__(self, frozen: FrozenState) -> None:
        self.index, self.revision = frozen.index, frozen.revision
        self.state_bytes = frozen.state_bytes
        self._frozen: FrozenState | None = frozen
        # The reader gets no reference to these iterators, so it cannot keep a closed view alive.
        self._passes: dict[str, Iterator[Any]] = {
            "sizes": frozen.sizes(),
            "blocks": frozen.blocks(drain=True),
        }
        self._failure: RequestFailure | None = None

    @property
    def is_open(self) -> bool:
        return self._frozen is not None

    @property
    def held_bytes(self) -> int:
        return 0 if self._frozen is None else self._frozen.held_bytes

    def sizes(self) -> Iterator[int]:
        """Yield `FrozenState.sizes`, or raise BackupAbortedError."""
        return iter(lambda: self._next("sizes"), None)

    def blocks(self) -> Iterator[bytes]:
        """Yield `FrozenState.blocks`, or raise BackupAbortedError."""
        return iter(lambda: self._next("blocks"), None)

    def _next(self, name: str) -> Any:
        if self._failure is not None:
            raise BackupAbortedError(self._failure)
        return next(self._passes[name], None)

    def abort(self, why: str) -> None:
        """Release the view now, and make the reader's next step fail."""
        text = f"backup aborted: {why}"
        self._failure = RequestFailure(
            Reason.OVERLOAD, Outcome.NOT_APPLIED, text, retry_after_ms=1000
        )
        self.close()

    def close(self) -> None:
        if self._frozen is not None:
            self._frozen.release()
            self._frozen = None
            self._passes.clear()


class BackupViews:
    """The views of a node's backups."""

    def __init__(self, limits: ReplicaLimits) -> None:
        self._limits = limits
        self._room_bytes = inf
        self.views: list[BackupView] = []

    def open(self, machine: StateMachine) -> BackupView:
        self.views.append(BackupView(machine.freeze_for_backup()))
        return self.views[-1]

    def fit_into(self, spare_bytes: int, memory_limit: int) -> None:
        """Limit the views to the memory that the store does not need."""
        self._room_bytes = max(spare_bytes, memory_limit // BACKUP_MEMORY_SHARE)

    def check(self) -> None:
        """Abort the backup with the largest view, if all views together hold too much memory."""
        self.views = views = [view for view in self.views if view.is_open]
        if not views:
            return
        largest = max(views, key=lambda view: view.held_bytes)
        usual = max(self._limits.backup_held_bytes, largest.state_bytes // 2)
        if sum(view.held_bytes for view in views) > (limit := int(min(usual, self._room_bytes))):
            largest.abort(
                f"more than {limit >> 20} MiB of data changed before the client had read it; "
                "save the backup over a faster connection, or while there are fewer writes"
            )

    def on_replaced(self) -> None:
        """Abort all backups, because their views would keep the whole replaced state in memory."""
        for view in self.views:
            view.abort("this node has received a snapshot from the leader; save the backup again")
