"""Decides which fire times of APScheduler jobs this process runs.

The next fire time of each job is in the store, as it would be in a persistent job store. Every
process waits for that time and tries to advance it; the process that succeeds runs the job.
"""

import logging
from collections import deque
from datetime import UTC, datetime, timedelta
from typing import Any, Protocol

from kvraft_client._scheduling.batch import Batch, is_missed
from kvraft_client._scheduling.identity import has_id
from kvraft_client._scheduling.timeline import NEVER, REREAD, Timeline
from kvraft_client._scheduling.timelines import Notice, Timelines
from kvraft_client.errors import InvalidRequest, KvraftError
from kvraft_client.schedules import RETRY_S, Record, Schedule

PATIENCE = timedelta(minutes=4)
"""For this long, waiting for the store or for a free thread does not count towards a misfire."""
FAULT_PAUSE = timedelta(minutes=1)
"""The pause after an error that concerns one job, such as an exception of its trigger."""


class Host(Protocol):
    """The executor, as the dispatcher sees it."""

    def poll(self, key: tuple[str, str]) -> None:
        """Send a notice with the current state of a job."""

    def has_room(self, job: Any) -> bool:
        """Return whether the job could start at once."""

    def launch(self, batch: Batch) -> bool:
        """Start a batch. Return False if the executor has shut down."""


class Dispatcher:
    """The jobs of one executor. Only `notices` and `is_paused` are for other threads."""

    def __init__(self, schedule: Schedule, host: Host, logger: logging.Logger) -> None:
        """Begin paused and without jobs."""
        self.notices: deque[Notice] = deque()
        self.is_paused = True
        self._schedule, self._host, self._logger = schedule, host, logger
        self._timelines = Timelines()
        self._busy_since: datetime | None = None
        """Since when due jobs have been waiting without interruption."""

    def step(self) -> float:
        """Handle the jobs that are due, and return the number of seconds until the next call."""
        now = datetime.now(UTC)
        self._apply_notices()
        if self.is_paused:
            self._busy_since = None
            return REREAD.total_seconds()
        due = [each for each in self._timelines if each.wake_at <= now]
        if not due:
            self._busy_since = None
            wake_at = min((each.wake_at for each in self._timelines), default=NEVER)
            return min(wake_at - now, REREAD).total_seconds()
        self._busy_since = self._busy_since or now
        try:
            handled = [self._try(each) for each in sorted(due, key=lambda each: each.next)]
        except KvraftError as error:
            self._schedule.report(error)
            return RETRY_S
        self._schedule.report(None)
        return 0.0 if any(handled) else RETRY_S

    def _apply_notices(self) -> None:
        while self.notices:
            notice = self.notices.popleft()
            try:
                self._timelines.apply(notice, is_paused=self.is_paused)
            except Exception:  # from a program's trigger or repr; the other jobs must go on
                self._logger.exception("Job %r cannot be scheduled", notice.key[1])

    def _try(self, timeline: Timeline) -> bool:
        """Handle a timeline. Return False if its job has to wait for a free thread."""
        try:
            if timeline.until is None:
                self._host.poll(timeline.key)
            self._apply_notices()
            return not self.is_paused and self._handle(timeline)
        except Exception as error:
            if isinstance(error, KvraftError) and not isinstance(error, InvalidRequest):
                raise
            self._logger.exception("Job %r cannot be scheduled", timeline.job.name)
            timeline.retry_at = datetime.now(UTC) + FAULT_PAUSE
            if timeline.until is not None:
                self._timelines.drop(timeline)
            return True

    def _handle(self, timeline: Timeline) -> bool:
        record = self._schedule.read(timeline.name, datetime.now(UTC))
        now = datetime.now(UTC)
        is_written = timeline.follow(record, now)
        if is_written:
            running = record.state.get("running", [])
            state = timeline.state(timeline.next, record.last_key.text, running)
            if not self._schedule.write(record, state=state):
                return True
        if timeline.requested is not None and timeline.requested < timeline.next:
            self._logger.info(
                'Job "%s" (scheduled at %s) does not run here: it ran since its trigger fired',
                timeline.job.name,
                timeline.local(timeline.requested),
            )
        timeline.read_at, timeline.requested = now, None
        if is_written:
            return True  # the next call reads the new revision of the record
        if timeline.is_over:
            self._finish(timeline, record)
        return timeline.is_over or timeline.next > now or self._fire(timeline, record, now)

    def _finish(self, timeline: Timeline, record: Record) -> None:
        """Drop a timeline. If the program has removed its job, a new one counts from its start."""
        is_forgotten = timeline.is_removed and record.state.get("trigger") == timeline.description
        if not is_forgotten or self._schedule.write(record, state=record.state | {"trigger": ""}):
            self._timelines.drop(timeline)

    def _fire(self, timeline: Timeline, record: Record, now: datetime) -> bool:
        """Run, miss or skip the due fire times. Return False if the job needs a free thread."""
        job = timeline.job
        times, following = timeline.fire_times(now)
        noticed = max(self._busy_since or now, timeline.since, now - PATIENCE)
        running = self._running(timeline, record)
        is_full = len(running) >= job.max_instances
        batch = Batch(job, timeline.key[0], self._schedule, self._logger, waited=now - noticed)
        batch.times = [] if is_full else [at for at in times if not is_missed(job, at, noticed)]
        if not is_full and not self._host.has_room(job):
            return False
        if not self._advance(timeline, record, batch, following=following, running=running):
            return True
        if is_full:
            batch.skip(times)
        else:
            for at in times[: len(times) - len(batch.times)]:
                batch.miss(at)
        if not self._host.launch(batch) and batch.claim is not None:
            self._schedule.withdraw(batch.claim)
        return True

    def _advance(
        self,
        timeline: Timeline,
        record: Record,
        batch: Batch,
        *,
        following: datetime,
        running: list[str],
    ) -> bool:
        """Store the next fire time and claim the batch. Return False if another process has."""
        last = record.last_key.text
        if batch.times:
            last = batch.times[-1].isoformat()
            state = timeline.state(following, last, [*running, last])
            batch.claim = self._schedule.claim(record, batch.times[-1], state)
            if batch.claim is None:
                return False
            timeline.batches[last] = batch
        else:
            state = timeline.state(following, last, running)
            if state is not None and not self._schedule.write(record, state=state):
                return False
        timeline.advance(following, last)
        return True

    def _running(self, timeline: Timeline, record: Record) -> list[str]:
        """Return the fire times of the job's instances that run in any process."""
        if not timeline.recurs and not has_id(timeline.job):
            return []  # each such job is a new one, even if it calls the same as another
        candidates = {*record.state.get("running", ()), record.last_key.text} - {None}
        found = []
        for at in sorted(candidates):
            # This process knows its own runs better than the store does after an outage.
            own = timeline.batches.get(at)
            if self._schedule.is_running(timeline.name, at) if own is None else not own.is_over:
                found.append(at)
        timeline.batches = {at: each for at, each in timeline.batches.items() if at in candidates}
        return found
