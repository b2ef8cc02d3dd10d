"""An index of the work that waits for an operator: unfinished job runs and dead letters.

The Python client stores both as ordinary keys, in layouts that all its releases share. The index
reads every key name once, and then follows the history. It is updated in short steps outside the
write path, and only after a metrics scrape or a listing has asked for it.
"""

import asyncio
import json
import re
from collections import Counter, OrderedDict
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final, Literal, NamedTuple

from sortedcontainers import SortedDict, SortedSet

from kvraft.core.format.commands import Fence
from kvraft.core.tables.history import HistoryPoint
from kvraft.core.view import StoreView
from kvraft.replica.run_records import RUNS
from kvraft.scheduling.scheduler import Job, Priority, Scheduler

STEP_KEYS: Final = 1_000
"""Maximum number of key names, history events or in-progress runs that one step of the index reads.
"""
POLL_S: Final = 1.0
"""Interval at which an up-to-date index polls for new changes."""

# -- The client's layouts

UNFINISHED_MAX_BYTES: Final = 64 << 10
"""Maximum size of an unfinished run's record. Such a run has no result yet, so a larger value
cannot be its record.
"""
DONE: Final = b'{"state": "done"'
"""The start of a completed run's record. Nearly all records have it, and need not be parsed."""
RELEVANT: Final = re.compile(b"/(?:once|dead|errors)/")
DEAD: Final = re.compile(rb"(.*)/dead/([^/]+)/[0-9]+", re.DOTALL)
ERROR: Final = re.compile(rb"(.*)/errors/([^/]+)", re.DOTALL)


class Run(NamedTuple):
    """A run that has not completed."""

    state: Literal["running", "failed", "crashed"]
    fence: Fence | None = None
    """The lock that the run's process holds while it is alive."""


def run_at(store: StoreView, key: bytes) -> Run | None:
    """Return the run recorded at `key`. Return None if the key is missing, its value is not a run
    record, or the run has completed.
    """
    entry = store.keys.entry(key)
    if entry is None or len(entry.value) > UNFINISHED_MAX_BYTES or entry.value.startswith(DONE):
        return None
    try:
        record = json.loads(entry.value.decode())
        state, token, lock = record["state"], record.get("token"), record.get("lock", "").encode()
    except ValueError, TypeError, LookupError, AttributeError, RecursionError:
        return None
    if state == "failed":
        return Run("failed")
    if state != "running" or type(token) is not int or not 0 < token < 1 << 63:
        return None
    fence = Fence(lock or key.removeprefix(RUNS).rpartition(b"/")[0], token)
    return Run("running" if store.locks.holds(fence.lock, token) else "crashed", fence)


def error_key(key: bytes) -> bytes | None:
    """Return the key of a dead letter's error, or None if `key` is not named like a dead letter."""
    found = DEAD.fullmatch(key)
    return None if found is None else b"%b/errors/%b" % found.groups()


# -- The index


class BacklogCounts(NamedTuple):
    failed_runs: int
    crashed_runs: int
    dead_letters: int


class BacklogIndex:
    def __init__(self, store: StoreView, scheduler: Scheduler) -> None:
        self._store = store
        self.runs = SortedDict()
        """The state, "failed" or "crashed", by the key of the run's record."""
        self.unfinished = SortedSet()
        """The keys of `runs`, and those of the runs in progress."""
        self.letters = SortedSet()
        self._states: Counter[str] = Counter()
        self._running: OrderedDict[bytes, Fence] = OrderedDict()
        """The runs in progress, in the order in which their locks are checked."""
        self._seen = HistoryPoint(0)
        """The point up to which the history has been followed."""
        self._unread: bytes | None = b""
        """The first key whose name has not been read yet; None if all have been."""
        self._scheduler, self._job = scheduler, Job(scheduler, Priority.BACKGROUND, self._step)
        self._updating = self._update()
        self._is_stopped = False
        self._stepped = asyncio.Event()

    def counts(self) -> BacklogCounts | None:
        """Advance the index by one step, and return the numbers of failed runs, crashed runs and
        dead letters; None while the index is still being built.
        """
        if self._scheduler.run(Priority.LIGHT, self._step):
            self._job.wake()
        if self._unread is not None:
            return None
        return BacklogCounts(self._states["failed"], self._states["crashed"], len(self.letters))

    async def catch_up(self) -> None:
        """Wait until the index has reached the node's present revision."""
        revision = self._store.revision
        self._job.wake()
        while (self._unread is not None or self._seen.revision < revision) and not self._is_stopped:
            await self._stepped.wait()

    def stop(self) -> None:
        self._is_stopped = True
        self._stepped.set()

    def _step(self) -> bool:
        """Work for one slice, and return whether the index is still behind."""
        if self._is_stopped:
            return False
        while (is_behind := next(self._updating)) and not self._scheduler.should_yield():
            pass
        self._job.wake_in(POLL_S)
        self._stepped.set()
        self._stepped.clear()
        return is_behind

    def _update(self) -> Iterator[bool]:
        """Yield True after each bounded piece of work, and False whenever the index is current."""
        while True:
            store = self._store
            if (
                self._seen.revision < store.history.compacted_revision
            ):  # the missed changes are unknown
                self._seen, self._unread = HistoryPoint(store.revision), b""
                for collection in (self.runs, self.unfinished, self.letters, self._running):
                    collection.clear()
                self._states.clear()
            if self._seen.revision < store.revision:
                changed, seen = store.changed_keys(self._seen, STEP_KEYS)
                yield from self._examine(changed)
                self._seen = seen
            if self._unread is not None:
                keys = self._store.keys.names(self._unread, STEP_KEYS)
                yield from self._examine(keys)
                self._unread = keys[-1] + b"\0" if len(keys) == STEP_KEYS else None
            store = self._store
            for key, fence in list(islice(self._running.items(), STEP_KEYS)):
                self._running.move_to_end(key)
                if not store.locks.holds(fence.lock, fence.token):  # losing a lock changes no key
                    self._note_run(store, key)
            yield self._unread is not None or self._seen.revision != store.revision

    def _examine(self, keys: Iterable[bytes]) -> Iterator[bool]:
        for key in dict.fromkeys(filter(RELEVANT.search, keys)):
            store = self._store
            if key.startswith(RUNS):
                self._note_run(store, key)
            elif (error := ERROR.fullmatch(key)) is None:
                self._note_letter(store, key)
            else:
                item = b"%b/dead/%b/" % error.groups()
                for dead in store.keys.names(item, 1):
                    self._note_letter(store, dead)
            yield True

    def _note_run(self, store: StoreView, key: bytes) -> None:
        self._running.pop(key, None)
        if key in self.runs:
            self._states[self.runs.pop(key)] -= 1
        run = run_at(store, key)
        if run is None:
            self.unfinished.discard(key)
            return
        self.unfinished.add(key)
        if run.fence is not None and run.state == "running":
            self._running[key] = run.fence
        else:
            self.runs[key] = run.state
            self._states[run.state] += 1

    def _note_letter(self, store: StoreView, key: bytes) -> None:
        """Index a key as a dead letter if both the key and its companion error key exist. Otherwise
        remove it from the index.
        """
        error = error_key(key)
        if error is not None and store.keys.entry(key) and store.keys.entry(error):
            self.letters.add(key)
        else:
            self.letters.discard(key)
