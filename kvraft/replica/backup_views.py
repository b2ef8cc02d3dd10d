"""The frozen views from which backups are streamed.

A view keeps the old record of every key that changes before the backup has sent that key. The
backup's reader sets the pace, so the node must be able to take a view away from a slow reader.
"""

from collections.abc import Iterator
from typing import Any

from kvraft.core.format.commands import Outcome, Reason
from kvraft.core.frozen import FrozenState
from kvraft.core.machine import StateMachine
from kvraft.replica.outcomes import RequestFailure


class BackupAbortedError(Exception):
    """The node has released a backup's view."""

    def __init__(self, failure: RequestFailure) -> None:
        self.failure = failure


class BackupView:
    """The state of one backup. Read `sizes`, then `blocks`, and finally call `close`."""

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

    def __init__(self) -> None:
        self.views: list[BackupView] = []

    def open(self, machine: StateMachine, *, with_history: bool = False) -> BackupView:
        frozen = machine.freeze() if with_history else machine.freeze_for_backup()
        self.views.append(BackupView(frozen))
        return self.views[-1]

    def still_open(self) -> list[BackupView]:
        """Forget the closed views, and return the others."""
        self.views = [view for view in self.views if view.is_open]
        return self.views

    def on_replaced(self) -> None:
        """Abort all backups, because their views would keep the whole replaced state in memory."""
        for view in self.views:
            view.abort("this node has received a snapshot from the leader; save the backup again")
