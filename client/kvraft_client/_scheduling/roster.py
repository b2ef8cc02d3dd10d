"""Detects Celery schedule entries that have been removed from all beat processes.

Celery's own scheduler forgets an entry when it starts without that entry. With several beat
processes, another process may still have the entry. Each process therefore registers its entries in
the store, with an expiry time. An entry counts as removed only if no running process has registered
it for several hours.

An entry is stored as `{"task": NAME, "until": TIMESTAMP}`, where `until` is the expiry time, or
null for a removed entry.
"""

import json
import logging
from datetime import datetime
from itertools import islice
from typing import NamedTuple

from kvraft_client import operations
from kvraft_client._scheduling.records import Record, Schedule

_LOG = logging.getLogger("kvraft_client")
RENEW_S = 3 * 3_600.0
"""Interval at which a Celery beat process renews the registration of its schedule entries in the
store.
"""
DECLARED_S = 2 * RENEW_S
"""Time until the registration of a schedule entry expires, unless its beat process renews it."""
ABSENT_S = 6 * 3_600.0
"""If no Celery beat process has had a schedule entry registered for this many seconds, the entry
counts as removed. Only time during which the checking process was running is counted.
"""
BATCH = 25
"""Maximum number of entries that one transaction updates."""


class Declared(NamedTuple):
    """A Celery schedule entry that this beat process has registered in the store."""

    job: str
    """The name of the entry's record in the store."""
    task: str


class Roster:
    """Registers the schedule entries of one Celery beat process in the store."""

    def __init__(self, schedule: Schedule, started: datetime) -> None:
        self._schedule, self._started = schedule, started.timestamp()
        self.declared: dict[str, Declared] = {}
        """The schedule entries that this process has registered in the store, by entry name."""

    def declare(self, name: str, task: str, since: datetime, now: datetime) -> datetime:
        """Register a schedule entry in the store, and return the entry's last run time.

        A new or re-added entry gets `since` as its last run time. That time is stored, so that
        restarting Celery beat does not postpone the entry's first run.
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
        """Return a schedule entry's record in the store, and the entry's last run time.

        Two running beat processes may use the same entry name for different tasks. The second entry
        is then stored, permanently, under the name `ENTRY (TASK)`.
        """
        common = self._schedule.read(name, now)
        own = self._schedule.read(f"{name} ({task})", now)
        if own.state:
            return own, own.last
        other = common.state.get("task", task)
        if other == task or (common.state["until"] or 0) <= now.timestamp():
            return common, common.last
        _LOG.warning(
            "entry %r of schedule %r has task %s in this Celery beat process, but task %s in "
            "another beat process. Both tasks will be sent. If the processes belong to different "
            "applications, give each application its own kvraft_schedule_name",
            name,
            self._schedule.name,
            task,
            other,
        )
        return own, common.last

    def renew(self, now: datetime, *, is_closing: bool = False) -> None:
        """Renew the registration of this process's schedule entries, and mark abandoned entries as
        removed. A removed entry keeps its last run time.

        At shutdown (`is_closing`), this process's registrations expire immediately instead. An
        entry then counts as abandoned if it was unregistered for this process's whole lifetime.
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
        # Forget entries whose record was deleted or now names another task, so that they are
        # registered again.
        self.declared = {name: each for name, each in self.declared.items() if each.job in found}
