"""Tracks which entries the beat processes of one Celery schedule have, and detects removed entries.

Celery's own scheduler forgets an entry when it starts without that entry. With several beat
processes, another process may still have the entry. Each process therefore declares its entries in
the store, with an expiry time. An entry counts as removed only after no process has declared it for
some time while a process was running.

The state of an entry is `{"task": NAME, "until": TIMESTAMP}`; `until` is null once it is removed.
"""

import json
import logging
from datetime import datetime
from itertools import islice
from typing import NamedTuple

from kvraft_client import operations
from kvraft_client.schedules import Record, Schedule

_LOG = logging.getLogger("kvraft_client")
RENEW_S = 3 * 3_600.0
"""Interval at which a beat process renews the declarations of its entries."""
DECLARED_S = 2 * RENEW_S
"""Time until the declarations of a killed beat process expire."""
ABSENT_S = 6 * 3_600.0
"""An entry counts as removed if no process declares it for this long while a beat process runs."""
BATCH = 25
"""Maximum number of entries that one transaction updates."""


class Declared(NamedTuple):
    """A schedule entry that this beat process has declared in the store."""

    job: str
    """The name of the entry's record in the store."""
    task: str


class Roster:
    """Declares the schedule entries of one beat process in the store."""

    def __init__(self, schedule: Schedule, started: datetime) -> None:
        """`started` is the start time of the beat process."""
        self._schedule, self._started = schedule, started.timestamp()
        self.declared: dict[str, Declared] = {}
        """The declared entries, by entry name."""

    def declare(self, name: str, task: str, since: datetime, now: datetime) -> datetime:
        """Declare an entry in the store, and return its last run time.

        For a new or restored entry, `since` is stored as the last run time, so that restarts do not
        postpone the first run.
        """
        while True:
            record, last = self._find(name, task, now)
            is_back = record.state.get("until", 0) is None
            if last is None or (is_back and last.timestamp() < since.timestamp()):
                last = since
            is_stored = record.last is not None and record.last.timestamp() == last.timestamp()
            state = {"task": task, "until": now.timestamp() + DECLARED_S}
            if self._schedule.write(record, last=None if is_stored else last, state=state):
                self.declared[name] = Declared(record.job, task)
                return last

    def _find(self, name: str, task: str, now: datetime) -> tuple[Record, datetime | None]:
        """Return the record of an entry and its last run time.

        If another running beat process uses the same entry name for a different task, this entry
        permanently gets a separate record named `ENTRY (TASK)`.
        """
        common = self._schedule.read(name, now)
        own = self._schedule.read(f"{name} ({task})", now)
        if own.state:
            return own, own.last
        other = common.state.get("task", task)
        if other == task or (common.state["until"] or 0) <= now.timestamp():
            return common, common.last
        _LOG.warning(
            "entry %r of schedule %r has task %s in this beat process, but task %s in another, so "
            "both tasks will be sent. If the processes belong to different applications, give each "
            "application its own kvraft_schedule_name",
            name,
            self._schedule.name,
            task,
            other,
        )
        return own, common.last

    def renew(self, now: datetime, *, is_closing: bool = False) -> None:
        """Renew this process's declarations, and mark entries that no process declares as removed.

        With `is_closing`, expire this process's declarations instead, and also mark the entries
        that no process declared during this process's lifetime. Last run times are never deleted.
        """
        own, found, changes = set(self.declared.values()), set(), []
        for job, stored in self._schedule.states():
            state = json.loads(stored.text or "")
            until = state["until"]
            if (job, state["task"]) in own:
                found.add(job)
                state["until"] = now.timestamp() + (0 if is_closing else DECLARED_S)
            elif until is not None:
                is_absent = now.timestamp() - max(until, self._started) >= ABSENT_S
                if is_absent or (is_closing and until <= self._started):
                    state["until"] = None
            if state["until"] != until:
                put = operations.put(stored.key, json.dumps(state))
                changes.append(operations.txn(when=stored.is_unchanged(), then=[put]))
        left = iter(changes)
        while batch := list(islice(left, BATCH)):
            self._schedule.kv.txn(then=batch)
        # An entry whose record was deleted, or taken by another task, must be declared again.
        self.declared = {name: each for name, each in self.declared.items() if each.job in found}
