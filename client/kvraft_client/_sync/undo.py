# Generated from _async/undo.py by scripts/generate_sync_client.py: do not edit.
"""Reverses changes of the history, each key on its own condition."""
# ruff: noqa: ASYNC109 - `timeout` is the time limit of each request

from collections.abc import Callable

from kvraft_client._sync.access import AccessControl
from kvraft_client._sync.leases import Leases
from kvraft_client._sync.transactions import TransactionMethods
from kvraft_client._wire.fences import FenceLike, check_fence_given
from kvraft_client._wire.requests import NOT_GIVEN, NotGiven
from kvraft_client.errors import InvalidRequest
lazy from kvraft_client._arguments.conversions import as_switch
lazy from kvraft_client._sync.undoing import Undo
lazy from kvraft_client._records.period import too_short
lazy from kvraft_client._records.undo_plan import UndoPlan
lazy from kvraft_client._results.events import Event, History
lazy from kvraft_client._results.undo import UndoResult


class UndoMethods(TransactionMethods):
    """Reverses changes."""

    leases: Leases
    access: AccessControl

    def undo(
        self,
        history: History,
        *,
        where: Callable[[Event], object] | None = None,
        dry_run: bool = False,
        fence: FenceLike | NotGiven = NOT_GIVEN,
        progress: Callable[[int, int], object] | None = None,
        timeout: float | None = None,
    ) -> UndoResult:
        """Reverse the changes of a history, and keep all other writes.

        Each key returns to its state before its newest unbroken run of selected changes, unless
        somebody has changed the key since. Expiries are never selected, and keys under `kvraft/`
        only if the history's prefix begins with it. The keys are written in several transactions.
        After an error, some of them may be restored: repeat the call to finish the work.

        Args:
            history: The result of `history` with `since=`.
            where: A function that returns whether to reverse a change. The default selects all.
            dry_run: Change no key, and return what the call would do. The result does not foresee
                refusals by rights to keys, invariants, guards or quotas.
            fence: A lock that you hold, a `(name, token)` pair, or a list of these. Unless all of
                these locks are still held at each write, the call raises `LockLost`.
            progress: A function that is called at the start and after each batch of keys, with
                the number of finished keys and the number of all keys to write.
            timeout: Time limit in seconds for each request. Defaults to the client's `timeout`.

        Returns:
            The keys that were restored, deleted and kept.

        Raises:
            Compacted: The store has dropped changes of the period, or of the time since.
            InvalidRequest: `limit` has truncated the history, or it comes from another cluster.
        """
        if not isinstance(history, History):
            raise TypeError(
                f"undo takes the result of history(), not a {type(history).__name__}, because it "
                "must know that no change is missing: pass the whole result, and select changes "
                "with where="
            )
        if history.more:
            raise InvalidRequest(
                "the history is truncated by its limit, so the earlier state of its keys is "
                "unknown: read it with since= and without limit="
            )
        if not history.complete:
            raise too_short(
                history,
                f'read it with since="rev:{history.oldest_revision}" or a later moment, or import '
                "the keys from a backup",
            )
        check_fence_given(fence)
        is_dry_run, plan = as_switch("dry_run", dry_run), UndoPlan(history, where)
        if not plan.selected:
            return UndoResult((), (), (), (), (), {}, partial_complete=True, revisions=())
        undo = Undo(self, self._caller, history, plan, fence=fence, timeout=timeout)
        report = progress or (lambda _finished, _total: None)
        return undo.run(report, dry_run=is_dry_run)
