# Generated from _async/undoing.py by scripts/generate_sync_client.py: do not edit.
"""One call of `kv.undo`.

The undo reads the range's new changes after each of its transactions, and so learns what its own
writes and those of others have done. The condition "absent" also holds for a key that somebody has
just created and deleted, so a write can revive such a key, which the undo then deletes again.
If the undo is interrupted between these two writes, `undo_markers` identifies the revival.
"""
# ruff: noqa: ASYNC109 - `timeout` is the time limit of each request

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from functools import reduce
from itertools import batched
from operator import or_
from typing import Protocol

from kvraft.v1 import kv_pb2, watch_pb2
from kvraft_client import operations
from kvraft_client._sync.access import AccessControl
from kvraft_client._sync.caller import Caller
from kvraft_client._sync.history import history_pages, read_period
from kvraft_client._sync.leases import Leases
from kvraft_client._sync.undo_markers import Markers
from kvraft_client._records.period import too_short
from kvraft_client._records.undo_plan import Run, UndoPlan, keys_of
from kvraft_client._results.events import History
from kvraft_client._results.undo import KeptKey, UndoResult
from kvraft_client._results.writes import TxnResult
from kvraft_client._wire.fences import FenceLike
from kvraft_client._wire.requests import NotGiven, as_range
from kvraft_client.access import CallerRights, Grant
from kvraft_client.conditions import Condition, exists
from kvraft_client.errors import (
    Abandoned,
    InvalidRequest,
    LeaseNotFound,
    NotApplied,
    PermissionDenied,
)

BATCH_KEYS = 128
"""Keys per transaction. Each takes two of the store's 256 operations and 256 clauses."""
BATCH_BYTES = 1 << 20
"""Bytes per transaction, below the limit of a request. A larger key is written alone."""
REQUEST_RANGES = 256
"""The store's limit for the ranges of one read of the history."""
NO_ROOM = frozenset({"NO_SPACE", "QUOTA_EXCEEDED", "LEASE_FULL"})
"""The refusals that the undo's other writes may cure."""
OF_ONE_KEY = NO_ROOM | {
    *("FENCE_REQUIRED", "INVARIANT", "LEASE_NOT_FOUND", "PERMISSION_DENIED", "TOO_LARGE")
}
"""The refusals that a single key can cause. Any other error ends the undo."""


class Store(Protocol):
    """The parts of the client that an undo uses."""

    leases: Leases
    access: AccessControl

    def txn(
        self,
        *,
        when: Condition | None = ...,
        then: Iterable[operations.Operation] = ...,
        fence: FenceLike | NotGiven = ...,
        idempotency_key: bytes | None = ...,
        timeout: float | None = ...,
    ) -> TxnResult: ...


class Undo:
    def __init__(
        self,
        kv: Store,
        caller: Caller,
        history: History,
        plan: UndoPlan,
        *,
        fence: FenceLike | NotGiven,
        timeout: float | None,
    ) -> None:
        self._kv, self._caller, self._history, self._plan = kv, caller, history, plan
        self._fence, self._timeout = fence, timeout
        self._revisions: list[int] = []
        name = b"%d %b" % (plan.selected[0].revision, history.start)
        self._markers = Markers(caller, kv.leases, name, timeout)
        self._without_room: list[Run] = []
        self._lease_obstacles: dict[int, str | None] = {}

    def run(self, progress: Callable[[int, int], object], *, dry_run: bool) -> UndoResult:
        plan = self._plan
        self._catch_up()
        rights = self._kv.access.whoami(timeout=self._timeout)
        outside, is_complete = self._changes_outside(rights)
        self._find_revivals(rights)
        pending, finished = plan.pending(), 0
        progress(finished, len(pending))
        for batch in _batches(pending):
            for run in batch:
                self._check_lease(run, rights)
            if not dry_run:
                self._settle(batch)
            progress(finished := finished + len(batch), len(pending))
        if not dry_run:
            self._finish()
        done = [run for run in plan.runs.values() if run.is_reversed]
        unchanged = {run for run in done if not (run.is_undone or run.needs_write)}
        deleted = {run for run in done if run.earlier is None and run not in unchanged}
        return UndoResult(
            selected=tuple(reversed(plan.selected)),
            restored=keys_of(run for run in done if run not in deleted),
            unchanged=keys_of(unchanged),
            deleted=keys_of(deleted),
            kept=tuple(run.kept() for _, run in sorted(plan.runs.items()) if not run.is_reversed),
            partial=plan.partial(outside),
            partial_complete=is_complete,
            revisions=tuple(self._revisions),
        )

    # -- reading

    def _catch_up(self, own_revision: int = 0) -> None:
        """Give the plan the range's new changes, among them those of the undo's last write."""
        history, plan = self._history, self._plan
        request = watch_pb2.HistoryRequest(ranges=[as_range(history.start, history.end)])
        later = read_period(self._caller, request, plan.revision + 1, None, self._timeout)
        if plan.selected[0].entry.cluster_id not in (0, later.cluster_id):
            raise InvalidRequest(
                "the history comes from another cluster, whose revisions mean nothing here: read "
                "it with this client"
            )
        if not later.complete:
            raise too_short(
                later, "raise the limit history_bytes, and import the keys from a backup"
            )
        for event in reversed(later.events):
            plan.observe(event, is_own=event.revision == own_revision)
        plan.revision = later.revision

    def _changes_outside(self, rights: CallerRights) -> tuple[dict[int, list[bytes]], bool]:
        """Return the keys that the selected revisions have changed outside the range, and whether
        all such keys could be read.
        """
        history, selected = self._history, self._plan.selected
        readable = [each for each in rights.grants if each.verb == "read"]
        if rights.mode != "on" or Grant("admin") in rights.grants:
            readable = [Grant("read")]
        is_complete = Grant("read") in readable
        revisions, found = {event.revision for event in selected}, defaultdict(list)
        ranges = _outside(readable, history.start, history.end)
        for some in batched(ranges, REQUEST_RANGES, strict=False):
            request = watch_pb2.HistoryRequest(
                ranges=some,
                position=watch_pb2.HistoryPosition(revision=selected[-1].revision),
                after_revision=selected[0].revision - 1,
                max_value_bytes=0,
            )
            with closing(history_pages(self._caller, request, self._timeout)) as pages:
                for page in pages:
                    is_complete &= page.oldest_revision <= selected[0].revision
                    for entry in (each.entry for each in page.events):
                        if entry.mod_revision in revisions:
                            found[entry.mod_revision].append(entry.key)
        return dict(found), is_complete

    def _check_lease(self, run: Run, rights: CallerRights) -> None:
        """Keep a key whose earlier lease cannot return."""
        if not (run.needs_write and (lease_id := run.lease_to_attach)):
            return
        if lease_id not in self._lease_obstacles:
            self._lease_obstacles[lease_id] = self._lease_obstacle(run, rights)
        if (obstacle := self._lease_obstacles[lease_id]) is not None:
            run.obstacle = KeptKey(run.key, "lease", obstacle)

    def _lease_obstacle(self, run: Run, rights: CallerRights) -> str | None:
        key, lease_id = run.key, run.lease_to_attach
        try:
            self._kv.leases.describe(lease_id, timeout=self._timeout)
        except LeaseNotFound:
            return _ended(lease_id)
        if rights.mode != "on" or not any(_may_write(each, key) for each in rights.grants):
            return None
        try:  # The store checks the rights for a write even if its condition is false.
            self._kv.txn(
                when=exists(key) & ~exists(key),
                then=[operations.put(key, b"", lease=lease_id)],
                timeout=self._timeout,
            )
        except PermissionDenied as error:
            return f"its earlier lease cannot be used: {error}"
        return None

    def _find_revivals(self, rights: CallerRights) -> None:
        """Mark the keys that an interrupted undo has revived, and keep those that it may have."""
        self._markers.find_earlier()
        if not (runs := self._plan.possible_revivals()):
            return
        revisions, unknown_users = self._markers.earlier_writes(rights.user)
        for run in runs:
            if run.newest.revision in revisions:
                run.revival = run.newest
            elif run.newest.user in unknown_users:
                run.obstacle = KeptKey(run.key, "changed", _maybe_revived(run))

    # -- writing

    def _finish(self) -> None:
        """Retry the keys for which later writes may have made room, and remove old markers."""
        again, self._without_room = self._without_room, []
        if self._revisions:
            for run in again:
                run.obstacle = None
            for batch in _batches(again):
                self._settle(batch)
        self._markers.remove_earlier()

    def _settle(self, batch: Sequence[Run]) -> None:
        """Write keys until none of them needs a write. A refused batch is split."""
        parts = deque([batch])
        while parts:
            needed = [run for run in parts.popleft() if run.needs_write]
            if not needed:
                continue
            if (refusal := self._write(needed)) is None:
                parts.appendleft(needed)  # after an expiry or a revival, a key needs another write
            elif len(needed) > 1:
                parts.extendleft((needed[len(needed) // 2 :], needed[: len(needed) // 2]))
            else:
                self._refused(needed[0], refusal)
            if not any(run.needs_write and run.revival is not None for run in batch):
                self._markers.remove_own()

    def _write(self, runs: Sequence[Run]) -> NotApplied | None:
        """Write keys in one transaction, and read what has happened. Return a key's refusal."""
        creates = any(run.current is None for run in runs)
        idempotency_key = self._markers.add() if creates else None
        seen = [run.newest for run in runs]
        try:
            # The outer condition shows whether the revision is this transaction's own, even if a
            # stored result is too large to include the results of the operations.
            result = self._kv.txn(
                when=reduce(or_, (run.is_unchanged() for run in runs)),
                then=[run.write() for run in runs],
                fence=self._fence,
                idempotency_key=idempotency_key,
                timeout=self._timeout,
            )
        except Abandoned:  # a concurrent repetition has asked for the outcome
            return None
        except NotApplied as error:
            if error.reason in OF_ONE_KEY:
                return error
            raise
        if result:
            self._revisions.append(result.revision)
        self._catch_up(result.revision if result else 0)
        for run, newest in zip(runs, seen, strict=True):
            if run.newest is newest:
                message = "it has a change that the given history lacks"
                run.obstacle = KeptKey(run.key, "changed", message)
        return None

    def _refused(self, run: Run, error: NotApplied) -> None:
        if isinstance(error, LeaseNotFound):
            run.obstacle = KeptKey(run.key, "lease", _ended(run.lease_to_attach))
        else:
            run.obstacle = KeptKey(run.key, "refused", f"the store refused the write: {error}")
        if error.reason in NO_ROOM:
            self._without_room.append(run)


def _batches(runs: Iterable[Run]) -> Iterator[list[Run]]:
    batch, size = list[Run](), 0
    for run in runs:
        if batch and (len(batch) == BATCH_KEYS or size + run.size > BATCH_BYTES):
            yield batch
            batch, size = [], 0
        batch.append(run)
        size += run.size
    if batch:
        yield batch


def _outside(grants: Iterable[Grant], start: bytes, end: bytes | None) -> Iterator[kv_pb2.KeyRange]:
    """Yield the parts of the grants' ranges that lie outside of `start <= key < end`."""
    for each in grants:
        if each.start < start:
            yield as_range(each.start, start if each.end is None else min(start, each.end))
        if end is not None and (each.end is None or end < each.end):
            yield as_range(max(end, each.start), each.end)


def _may_write(grant: Grant, key: bytes) -> bool:
    return grant.verb == "write" and grant.start <= key and (grant.end is None or key < grant.end)


def _maybe_revived(run: Run) -> str:
    return (
        f"it was deleted later, and got its earlier value at revision {run.newest.revision}, "
        "perhaps from an interrupted undo: delete the key unless an application wrote that value"
    )


def _ended(lease_id: int) -> str:
    return f"its earlier TTL or lease ({lease_id}) has ended"
