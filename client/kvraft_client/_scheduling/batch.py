"""Executes the due runs of an APScheduler job after this process has reserved them in the store."""

import asyncio
import logging
from collections.abc import Iterator
from concurrent.futures import Future, wait
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import partial
from math import inf
from threading import Event
from typing import Any, ClassVar

from apscheduler.events import (
    EVENT_JOB_ERROR,
    EVENT_JOB_MAX_INSTANCES,
    EVENT_JOB_MISSED,
    JobExecutionEvent,
    JobSubmissionEvent,
)
from apscheduler.executors.base import run_coroutine_job, run_job

from kvraft_client._process import telemetry
from kvraft_client._records.run_records import running
from kvraft_client._scheduling.background import WAIT_S, in_background
from kvraft_client._scheduling.records import Claim, Schedule, end
from kvraft_client._sync.runs import Run
from kvraft_client.errors import KvraftError


def is_missed(job: Any, at: datetime, now: datetime) -> bool:
    """Return whether the fire time `at` is past the job's misfire grace time."""
    grace_s = job.misfire_grace_time
    return grace_s is not None and now.timestamp() - at.timestamp() > grace_s


class _OnTime:
    """Wraps a job so that APScheduler does not check again whether the job is too late to run."""

    misfire_grace_time = None

    def __init__(self, job: Any) -> None:
        self.id, self.func, self.args, self.kwargs = job.id, job.func, job.args, job.kwargs
        self._text = str(job)

    def __str__(self) -> str:
        return self._text


@dataclass(eq=False, slots=True)
class Permit:
    """Lets this process start a job, until the application pauses or removes the job.

    The application's thread revokes the permit before `pause_job` or `remove_job` returns. The
    dispatcher learns of the change only later, when it may already have reserved a run.
    """

    is_revoked: bool = False
    removed: Event = field(default_factory=Event)
    """Set when the job is removed, which also stops the job's remaining due runs. If a paused job
    is resumed, its new `Permit` shares this event, because runs from before the pause may still be
    in progress.
    """


@dataclass(eq=False)
class Batch:
    """The due runs of one job, which this process executes one after another.

    A batch can hold several runs if the job's `coalesce` option is off. It still counts as one
    instance toward APScheduler's `max_instances`.

    An empty batch is used to report missed or skipped runs to the scheduler's listeners.
    """

    max_instances: ClassVar[float] = inf
    """Set to infinity to disable APScheduler's per-process limit on concurrent runs. kvraft
    enforces the job's real `max_instances` across all processes.
    """
    job: Any
    jobstore: str
    schedule: Schedule
    logger: logging.Logger
    permit: Permit
    claim: Claim | None = None
    """This process's exclusive right to run the job for the batch's fire times."""
    times: list[datetime] = field(default_factory=list)
    waited: timedelta = timedelta()
    """The time spent waiting for the store. This delay is ignored when deciding whether a run is
    too late to start.
    """
    events: list[Any] = field(default_factory=list)
    is_over: bool = False

    @property
    def id(self) -> str:
        """The job's ID. APScheduler reads this attribute, because the batch poses as a job."""
        return str(self.job.id)

    def miss(self, at: datetime) -> None:
        """Report a missed fire time as APScheduler does."""
        self.events.append(JobExecutionEvent(EVENT_JOB_MISSED, self.id, self.jobstore, at))
        late = datetime.now(UTC) - at
        self.logger.warning('Run time of job "%s" was missed by %s', self.job, late)

    def skip(self, times: list[datetime]) -> None:
        """Report fire times that were skipped because of `max_instances`, as APScheduler does."""
        event = JobSubmissionEvent(EVENT_JOB_MAX_INSTANCES, self.id, self.jobstore, times)
        self.events.append(event)
        self.logger.warning(
            'Execution of job "%s" skipped: maximum number of running instances reached (%d)',
            self.job,
            self.job.max_instances,
        )

    def run(self) -> list[Any]:
        """Run the job on this thread, and return the events for the scheduler's listeners."""
        for at in self._in_time():
            run = self._begin(at)
            if self._is_dropped(at, run):
                continue
            with _inside(run, self.job.name) as observation:
                events = run_job(_OnTime(self.job), self.jobstore, [at], self.logger.name)
                observation.failed(_error_in(events))
            wait([self._end(run, events)], WAIT_S)
        return self.events

    async def run_coroutine(self) -> list[Any]:
        """Await the job and return its APScheduler events. Store calls never block the event loop.

        As in APScheduler, cancellation interrupts only the current run, not the rest of the batch.
        """
        for at in self._in_time():
            run = self.claim.run if self.claim is not None and at is self.times[-1] else None
            if run is None:
                with suppress(asyncio.CancelledError):
                    run = await asyncio.wrap_future(in_background(partial(self._begin, at)))
            if self._is_dropped(at, run):
                continue
            with _inside(run, self.job.name) as observation:
                job = _OnTime(self.job)
                events = await run_coroutine_job(job, self.jobstore, [at], self.logger.name)
                observation.failed(_error_in(events))
            with suppress(asyncio.CancelledError):
                await asyncio.wait([asyncio.wrap_future(self._end(run, events))], timeout=WAIT_S)
        return self.events

    def _in_time(self) -> Iterator[datetime]:
        """Yield the batch's fire times. Skip a fire time if earlier runs have delayed it beyond the
        job's misfire grace time, or if the job was removed.
        """
        if self.permit.is_revoked:
            in_background(self.withdraw)
            return
        for at in self.times:
            is_late = is_missed(self.job, at, datetime.now(UTC) - self.waited)
            if not self.permit.removed.is_set() and (at is self.times[0] or not is_late):
                yield at
            else:
                self.miss(at)
                if at is self.times[-1]:
                    self._end(self._begin(at), [])

    def _is_dropped(self, at: datetime, run: Run | None) -> bool:
        """Return whether the job was removed while the start of this run was being recorded in the
        store. If so, report the run as missed.
        """
        is_removed = self.permit.removed.is_set()
        if is_removed:
            self.miss(at)
            self._end(run, [])
        return is_removed

    def withdraw(self) -> None:
        """Undo this process's reservation of the due runs, so that another process can execute
        them.
        """
        self.is_over = True
        if self.claim is not None:
            self.schedule.withdraw(self.claim)

    def _begin(self, at: datetime) -> Run | None:
        """Record in the store that a run has started, and return the run. During an outage of the
        store, the result may be None.
        """
        assert self.claim is not None
        if at is self.times[-1]:
            return self.claim.run
        try:
            return self.schedule.begin(self.claim.before.job, at)
        except KvraftError as error:
            self.logger.warning(
                'Job "%s" runs, but its start could not be recorded in the store: %s',
                self.job,
                error,
            )
            return None

    def _end(self, run: Run | None, events: list[Any]) -> Future[None]:
        self.events += events
        error = _error_in(events)

        def record() -> None:
            if run is not None:
                end(run, error)
            if self.claim is not None and run is self.claim.run:
                self.is_over = True

        return in_background(record)


def _error_in(events: list[Any]) -> BaseException | None:
    return next((each.exception for each in events if each.code == EVENT_JOB_ERROR), None)


@contextmanager
def _inside(run: Run | None, name: str) -> Iterator[telemetry.Observation]:
    """Make the given run the current run of `this_run()` and of OpenTelemetry inside the `with`
    block.
    """
    # The job's thread or task may have inherited the dispatcher's mark as a background thread.
    before = running.set(run)
    try:
        with telemetry.recording(calls=True), telemetry.of_run(name) as observation:
            yield observation
    finally:
        running.reset(before)
