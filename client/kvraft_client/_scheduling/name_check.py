"""Warns of APScheduler jobs that need an ID, as soon as an executor learns of them."""

import logging
from threading import RLock
from typing import Any

from kvraft_client._scheduling.job_names import (
    describe,
    has_dated_name,
    has_unstable_name,
    name_of,
    recurs,
)

_LOG = logging.getLogger("kvraft_client")

Key = tuple[str, str]
"""The alias of an APScheduler job store, and a job's ID."""


class NameCheck:
    """The names of one executor's jobs. Any thread may report a job."""

    def __init__(self) -> None:
        self._lock = RLock()
        self._records: dict[Key, tuple[str, str]] = {}
        self._keys: dict[tuple[str, str], set[Key]] = {}

    def note(self, key: Key, job: Any, *, is_changed: bool) -> None:
        """Check a job that is new or has been changed.

        Other jobs keep their first name, because their arguments may print differently after a run.
        """
        if key in self._records and not is_changed:
            return
        name = name_of(job)
        record = name, "" if recurs(job.trigger) else describe(job.trigger)
        with self._lock:
            if self._records.get(key) == record:
                return
            self.forget(key)
            self._records[key] = record
            namesakes = self._keys.setdefault(record, set())
            is_shared = bool(namesakes)
            namesakes.add(key)
        if is_shared:
            _LOG.warning(
                "job %r shares the record %r with another job, so runs of both jobs can be lost: "
                "give each job a unique ID with add_job(..., id=NAME)",
                job.name,
                name,
            )
        elif has_unstable_name(job):
            _LOG.warning(
                "job %r may run in every process, because its name %r contains a set whose order "
                "can differ between processes: pass add_job(..., id=NAME)",
                job.name,
                name,
            )
        elif has_dated_name(job):
            _LOG.warning(
                "job %r has today's date in its name %r. Without an explicit start_date, a process "
                "that starts on another day runs the job again: pass add_job(..., id=NAME)",
                job.name,
                name,
            )

    def forget(self, key: Key) -> None:
        """Forget a job that was removed."""
        with self._lock:
            if (record := self._records.pop(key, None)) is not None:
                self._keys[record].discard(key)
                if not self._keys[record]:
                    del self._keys[record]
