"""Decides from a key range's changes which writes reverse the selected ones. It does no I/O.

The plan receives every change in order, also those that arrive during the undo, and the undo's own.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass

from kvraft_client import operations
from kvraft_client._results.events import Event, History
from kvraft_client._results.keys import Entry
from kvraft_client._results.undo import KeptKey
from kvraft_client.conditions import Condition, exists, mod_revision

RESERVED = b"kvraft/"
"""The prefix of the client's own records. Undoing the record of a run would repeat the run."""


@dataclass(slots=True, eq=False)
class Run:
    """A key's newest unbroken run of selected changes, and what has happened to the key since."""

    first: Event
    last: Event
    newest: Event
    later: int = 0
    """The number of the key's changes after `last`."""
    is_undone: bool = False
    """Whether this undo has written the earlier state."""
    revival: Event | None = None
    """An undo's write that has brought the key back after somebody had created and deleted it. The
    condition "absent" cannot detect such changes.
    """
    obstacle: KeptKey | None = None

    @property
    def key(self) -> bytes:
        return self.first.key

    @property
    def earlier(self) -> Entry | None:
        """The key's entry before the run."""
        return self.first.previous

    @property
    def current(self) -> Entry | None:
        return _entry_after(self.newest)

    @property
    def has_earlier_state(self) -> bool:
        return _state(self.current) == _state(self.earlier)

    @property
    def needs_write(self) -> bool:
        if self.obstacle is not None:
            return False
        return self.newest is self.revival or not (self.later or self.has_earlier_state)

    @property
    def is_reversed(self) -> bool:
        """Whether the key has its earlier state, or gets it by the write that it needs."""
        if self.obstacle is not None or self.revival is not None:
            return False
        return self.is_undone or not self.later or self.has_earlier_state

    @property
    def wanted(self) -> Entry | None:
        """The entry that the needed write stores, or None for a delete."""
        return self.earlier if self.revival is None else None

    @property
    def lease_to_attach(self) -> int:
        """The lease that the needed write attaches, or 0 if it attaches none."""
        lease_id = _lease_of(self.wanted)
        return 0 if lease_id == _lease_of(self.current) else lease_id

    @property
    def size(self) -> int:
        """The bytes of the needed write, with the value that it moves into the history."""
        values = (len(each.value) for each in (self.wanted, self.current) if each is not None)
        return 3 * len(self.key) + sum(values)

    def observe(self, event: Event, *, is_own: bool) -> None:
        """Take the key's next change that is not selected."""
        if not self.later and _ends_own_lease(event, self):
            self.last = self.newest = event
            return
        if is_own and not self.later:
            self.is_undone = True
        elif is_own and self.revival is None:
            self.revival = event
        self.newest, self.later = event, self.later + 1

    def is_unchanged(self) -> Condition:
        """Return the condition that the key has no change after `newest`."""
        if self.current is None:
            return ~exists(self.key)
        return mod_revision(self.key) == self.newest.revision

    def write(self) -> operations.Operation:
        """Return the needed write, on the condition that the key has no newer change."""
        key, wanted = self.key, self.wanted
        if wanted is None:
            change = operations.delete(key)
        elif self.lease_to_attach:
            change = operations.put(key, wanted.value, lease=wanted.lease_id)
        else:
            change = operations.put(key, wanted.value, keep_lease=wanted.lease_id != 0)
        return operations.txn(when=self.is_unchanged(), then=[change])

    def kept(self) -> KeptKey:
        """Explain why the key is not reversed."""
        if self.obstacle is not None:
            return self.obstacle
        if self.revival is not None:
            return KeptKey(self.key, "changed", "it was deleted during the undo, so it ends absent")
        newest = self.newest
        how = "expired" if newest.cause == "expired" else "was changed later"
        user = "" if newest.user is None else f" by {newest.user}"
        return KeptKey(self.key, "changed", f"it {how}{user}, at revision {newest.revision}")


class UndoPlan:
    """The runs of all keys with a selected change."""

    def __init__(self, history: History, where: Callable[[Event], object] | None) -> None:
        self.runs: dict[bytes, Run] = {}
        self.selected: list[Event] = []
        """The selected changes, oldest first."""
        self.revision = history.revision
        """The revision up to which the plan has all changes."""
        self._changes = history.events
        has_reserved, end = history.start.startswith(RESERVED), history.end
        for event in reversed(history.events):
            is_eligible = (
                event.cause != "expired"
                and history.start <= event.key
                and (end is None or event.key < end)
                and (has_reserved or not event.key.startswith(RESERVED))
            )
            if is_eligible and (where is None or where(event)):
                self._select(event)
            else:
                self.observe(event)

    def _select(self, event: Event) -> None:
        self.selected.append(event)
        run = self.runs.get(event.key)
        if run is not None and not run.later and _continues(event, run.last):
            run.last = run.newest = event
        else:
            self.runs[event.key] = Run(event, event, event)

    def observe(self, event: Event, *, is_own: bool = False) -> None:
        """Take the next change that is not selected. `is_own` marks a write of this undo."""
        if (run := self.runs.get(event.key)) is not None:
            run.observe(event, is_own=is_own)

    def possible_revivals(self) -> list[Run]:
        """Return the runs whose newest change looks like a revival by an interrupted undo."""
        return [
            run
            for run in self.runs.values()
            if run.later > 1 and run.newest.type == "put" and run.newest.previous is None
            if run.has_earlier_state
        ]

    def pending(self) -> list[Run]:
        """Return the runs that need a write, in the reverse order of their last changes.

        Revivals come first, because the store soon forgets the outcome that identifies them.
        """
        needed = (run for run in self.runs.values() if run.needs_write)
        return sorted(needed, key=lambda run: (run.revival is None, -run.last.revision))

    def partial(self, outside: Mapping[int, Collection[bytes]]) -> dict[int, tuple[bytes, ...]]:
        """Return the revisions that are reversed in part, each with the keys that are not.

        `outside` has the keys that the selected revisions have changed outside the range.
        """
        reversed_runs = {key: run for key, run in self.runs.items() if run.is_reversed}
        selected = {event.revision for event in self.selected}
        in_part, others = set[int](), defaultdict[int, list[bytes]](list)
        for event in self._changes:
            revision, run = event.revision, reversed_runs.get(event.key)
            if run is not None and run.first.revision <= revision <= run.last.revision:
                in_part.add(revision)
            elif revision in selected:
                others[revision].append(event.key)
        return {
            revision: tuple(sorted({*others.get(revision, ()), *outside.get(revision, ())}))
            for revision in sorted(in_part)
            if revision in others or revision in outside
        }


def keys_of(runs: Iterable[Run]) -> tuple[bytes, ...]:
    return tuple(sorted(run.key for run in runs))


def _ends_own_lease(event: Event, run: Run) -> bool:
    """Return whether a change is the expiry of a lease that the run has attached."""
    return event.cause == "expired" and _lease_of(event.previous) != _lease_of(run.earlier)


def _continues(event: Event, before: Event) -> bool:
    """Return whether a change has replaced the result of another change."""
    if event.previous is None:
        return before.type == "delete"
    return event.previous.mod_revision == before.revision


def _entry_after(event: Event) -> Entry | None:
    return event.entry if event.type == "put" else None


def _state(entry: Entry | None) -> tuple[bytes, int] | None:
    return None if entry is None else (entry.value, entry.lease_id)


def _lease_of(entry: Entry | None) -> int:
    return 0 if entry is None else entry.lease_id
