"""Which entries the beats of one Celery schedule have, and which entries were removed.

Celery's own scheduler forgets an entry when it starts without it. Here, another beat may still have
that entry. So each beat declares its entries for a limited time, and an entry counts as removed
only after a beat has run for a while during which no beat declared it.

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
"""How often a beat declares its entries."""
DECLARED_S = 2 * RENEW_S
"""How long a declaration lasts if its beat is killed."""
ABSENT_S = 6 * 3_600.0
"""An entry counts as removed after a beat has run this long without any declaration of it."""
BATCH = 25
"""Entries changed in one transaction."""


class Declared(NamedTuple):
    """An entry of this beat."""

    job: str
    """The name of its record."""
    task: str


class Roster:
    """The entries of one beat."""

    def __init__(self, schedule: Schedule, started: datetime) -> None:
        """Begin without entries; `started` is the start time of the beat."""
        self._schedule, self._started = schedule, started.timestamp()
        self.declared: dict[str, Declared] = {}
        """By the name of the entry."""

    def declare(self, name: str, task: str, since: datetime, now: datetime) -> datetime:
        """Declare an entry, and return the time from which its schedule counts.

        That is the time of the last run. A new entry, and a removed one that is back, counts from
        `since`; this time is stored, so that restarts do not postpone the first run.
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
        """Return the record of an entry and its last run.

        If a running beat sends another task under the same name, this entry gets a record of its
        own, and keeps that record from then on.
        """
        common = self._schedule.read(name, now)
        own = self._schedule.read(f"{name} ({task})", now)
        if own.state:
            return own, own.last
        other = common.state.get("task", task)
        if other == task or (common.state["until"] or 0) <= now.timestamp():
            return common, common.last
        _LOG.warning(
            "entry %r of schedule %r sends %s here, but another beat has declared it for %s, so "
            "the two are scheduled separately. If they belong to different programs, give each "
            "program a kvraft_schedule_name",
            name,
            self._schedule.name,
            task,
            other,
        )
        return own, common.last

    def renew(self, now: datetime, *, is_closing: bool = False) -> None:
        """Renew the declarations of this beat, and mark the entries that no beat has as removed.

        A beat that closes ends its declarations instead, and also marks the entries that no beat
        had during its whole life, however short that was. Last runs always stay recorded.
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
