"""Tracks the fire times of all jobs of an APScheduler executor, using the scheduler's events."""

import logging
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime
from enum import Enum, auto
from typing import Any

from kvraft_client._scheduling.batch import Permit
from kvraft_client._scheduling.job_names import (
    can_share_record,
    is_chosen,
    name_of,
    recurs,
)
from kvraft_client._scheduling.timeline import LONG_AGO, NEVER, Timeline

_LOG = logging.getLogger("kvraft_client")


class Change(Enum):
    """The kind of APScheduler event that is reported to the job dispatcher."""

    ADDED = auto()
    MODIFIED = auto()
    REMOVED = auto()
    SUBMITTED = auto()
    """APScheduler has passed the job to the executor, because the job is due."""
    SEEN = auto()
    """The scheduler has started, or has advanced the job's `next_run_time`."""
    POLLED = auto()
    """The job was reloaded from its job store, which another process can change without an
    event.
    """


@dataclass(frozen=True, slots=True)
class Notice:
    """A snapshot of a job's state, sent from the scheduler's thread to the dispatcher."""

    change: Change
    at: datetime
    key: tuple[str, str]
    """The alias of the APScheduler job store, and the job's ID."""
    job: Any = None
    """The APScheduler job, or None if it was removed or belongs to another executor."""
    next_run_time: datetime | None = None
    """The job's next fire time, or None if the job is paused or finished. For a job that was just
    submitted to the executor, this is its earliest due fire time instead.
    """
    submitted: datetime = LONG_AGO
    """The latest fire time for which APScheduler has passed the job to the executor."""
    is_final: bool = False
    """Whether the job's trigger has no more fire times in this process. A run may still be due
    according to the store.
    """
    permit: Permit = field(default_factory=Permit)


class Timelines:
    """Tracks the fire times of all jobs, with one `Timeline` object for each version of a job.

    Changing a job starts a new `Timeline`. The old one is kept until its due runs are handled.
    """

    def __init__(self) -> None:
        self._by_key: dict[tuple[str, str], list[Timeline]] = {}
        self._by_name: dict[str, list[Timeline]] = {}
        self._paused: dict[tuple[str, str], Timeline] = {}
        """The last `Timeline` of each paused job. If a paused job is removed, its `Timeline` is
        needed to record the removal in the store.
        """

    def __iter__(self) -> Iterator[Timeline]:
        """Yield the oldest `Timeline` of each job. If a job was changed, the runs that were due
        under its old schedule must be executed first.
        """
        return (timelines[0] for timelines in self._by_key.values())

    def apply(self, notice: Notice, *, is_paused: bool) -> None:
        """Update the tracked fire times of a job after APScheduler has reported a change."""
        before = self._by_key.get(notice.key, [None])[-1]
        timeline = before if before is not None and before.until is None else None
        if timeline is not None and not _continues(timeline, notice):
            # A run that was due before the job was changed still takes place, as in APScheduler.
            was_due = timeline.read_at and not is_paused and notice.change is not Change.POLLED
            timeline.until = notice.at if was_due else timeline.submitted
            self._paused[notice.key], timeline = timeline, None
        for each in self._by_key.get(notice.key, ()):
            if each.permit.is_revoked and each is not timeline:
                each.until = LONG_AGO
        if notice.job is None:
            self._forget(notice)
            return
        if timeline is None and notice.next_run_time is None and not notice.is_final:
            return
        previous = self._paused.pop(notice.key, before)
        timeline = timeline or self._start(notice, before, previous)
        if timeline is None:
            return
        timeline.job = notice.job
        # Polling the job store can reveal a change before APScheduler's modification event arrives.
        # Ignore the polled fire time, or that event would appear to change nothing.
        if notice.change is not Change.POLLED:
            timeline.local_next = notice.next_run_time
        if notice.change is Change.SUBMITTED:
            timeline.submitted = notice.submitted
            timeline.until = NEVER if notice.is_final else None
            if any(each.submitted == notice.submitted for each in self._namesakes(timeline)):
                _log_collision(timeline)

    def drop(self, timeline: Timeline) -> None:
        _remove(self._by_key, timeline.key, timeline)
        _remove(self._by_name, timeline.name, timeline)

    def _forget(self, notice: Notice) -> None:
        timeline = self._paused.pop(notice.key, None)
        if timeline is not None and notice.change is Change.REMOVED:
            timeline.is_removed = True
            if timeline not in self._by_key.get(notice.key, ()):
                self._add(timeline)

    def _add(self, timeline: Timeline) -> None:
        self._by_key.setdefault(timeline.key, []).append(timeline)
        self._by_name.setdefault(timeline.name, []).append(timeline)

    def _start(
        self, notice: Notice, before: Timeline | None, previous: Timeline | None
    ) -> Timeline | None:
        """Start a job's next `Timeline`. `before` is its latest one that is still tracked, and
        `previous` is its latest one even if the job was paused.
        """
        if not recurs(notice.job.trigger) and notice.change is not Change.SUBMITTED:
            return None  # a one-off job is not tracked until it is due
        first = notice.next_run_time
        at = None if first is None else first.astimezone(UTC)
        is_replacement = notice.change is Change.ADDED and before is not None
        is_requested = is_replacement or notice.change is Change.MODIFIED
        if first is not None and not is_requested:
            is_requested = is_chosen(notice.job.trigger, first, notice.at)
        requested = at if is_requested else None
        created: datetime | None = notice.at
        if previous is not None and previous.has_trigger(notice.job.trigger):
            created = previous.created
        timeline = Timeline(
            notice.key, notice.job, notice.permit, notice.at, first, requested, created
        )
        others = self._namesakes(timeline)
        if not all(can_share_record(timeline.trigger, each.trigger) for each in others):
            _log_collision(timeline)
            return None
        if before is not None and before.until == NEVER:
            before.until = notice.at
        self._add(timeline)
        return timeline

    def _namesakes(self, timeline: Timeline) -> list[Timeline]:
        """Return the active `Timeline` objects of other jobs with the same job name."""
        return [
            each
            for each in self._by_name.get(timeline.name, ())
            if each.key != timeline.key and each.until in (None, NEVER)
        ]


def _remove(index: dict[Any, list[Timeline]], key: object, timeline: Timeline) -> None:
    index[key].remove(timeline)
    if not index[key]:
        del index[key]


def _continues(timeline: Timeline, notice: Notice) -> bool:
    """Return whether an event leaves a job's name and fire times unchanged."""
    job = notice.job
    if job is None or notice.change is Change.ADDED or notice.permit is not timeline.permit:
        return False
    if notice.next_run_time is None and timeline.local_next is not None:
        return False  # the job is paused
    # Compare job names only after an explicit modification. The name of a job without an ID
    # includes its arguments, which may print differently after each run.
    if notice.change is Change.MODIFIED and (
        notice.next_run_time != timeline.local_next or name_of(job) != timeline.name
    ):
        return False
    return timeline.has_trigger(job.trigger)


def _log_collision(timeline: Timeline) -> None:
    _LOG.error(
        "job %r will not run, because another job has the same name in the store, %r: give each "
        "job a unique ID with add_job(..., id=NAME)",
        timeline.job.name,
        timeline.name,
    )
