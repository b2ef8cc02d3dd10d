"""Decides which fire times of APScheduler jobs this process runs.

The next fire time of each job is in the store, as it would be in a persistent job store. Every
process waits for that time and tries to advance it; the process that succeeds runs the job.
"""

import logging
from collections import deque
from collections.abc import Callable
from concurrent.futures import wait
from datetime import UTC, datetime, timedelta
from functools import partial
from time import monotonic
from typing import Any, NamedTuple

from kvraft_client._scheduling.background import in_background
from kvraft_client._scheduling.batch import Batch, is_missed
from kvraft_client._scheduling.records import RETRY_S, Record, Schedule
from kvraft_client._scheduling.timeline import NEVER, REREAD, Timeline
from kvraft_client._scheduling.timelines import Notice, Timelines
from kvraft_client.errors import InvalidRequest, KvraftError

PATIENCE = timedelta(minutes=4)
"""Extra time, on top of a job's misfire grace time, by which a store outage or a full thread pool
may delay the job before it is reported as missed.
"""
FAULT_PAUSE = timedelta(minutes=1)
"""Delay before retrying a job after a job-specific error, such as an exception in its trigger."""
STALLED = timedelta(seconds=1)
"""If this process's APScheduler has not submitted a job this long after the job became due, the
scheduler is assumed to be stopped or hung. The job is then left to other processes.
"""
AT_ONCE = 16
"""Maximum number of jobs whose store requests are in flight at the same time."""


class Host(NamedTuple):
    """The functions of the APScheduler executor that the job dispatcher calls."""

    poll: Callable[[tuple[str, str]], bool]
    """Reloads a job from APScheduler's job store, and passes its state to the dispatcher. Returns
    False if the job store fails.
    """
    has_room: Callable[[Any, int], bool]
    """Returns whether the executor can start a job after starting a number of other jobs."""
    launch: Callable[[Batch], bool]
    """Starts executing the due runs of a job. Returns False if the executor has shut down."""


class Dispatcher:
    """Competes with other processes for each due job, and starts the jobs that this process wins.

    The dispatcher runs on its own thread. Other threads use only its public attributes.
    """

    def __init__(self, schedule: Schedule, host: Host, logger: logging.Logger) -> None:
        self.notices: deque[Notice] = deque()
        self.is_paused = True
        self.stop_at = NEVER
        """The time of shutdown. Jobs that become due later are left to other processes."""
        self.due: list[Timeline] = []
        """The jobs that were due at the start of the dispatcher's latest loop iteration."""
        self.answered_at = monotonic()
        """The last time that the dispatcher handled due jobs without an error from the store."""
        self._schedule, self._host, self._logger = schedule, host, logger
        self._timelines = Timelines()
        self._busy_since: datetime | None = None
        """The time since which the backlog of due jobs has been non-empty, or None if it is
        empty.
        """

    def step(self) -> float:
        """Run one dispatcher iteration, and return the seconds to wait before the next one."""
        now = datetime.now(UTC)
        self._apply_notices()
        awake = [each for each in self._timelines if not self.is_paused or each.is_empty]
        due = (each for each in awake if each.wake_at <= min(now, self.stop_at))
        self.due = sorted(due, key=lambda each: each.next)
        is_busy = self.due and not self.is_paused
        self._busy_since = (self._busy_since or now) if is_busy else None
        if not self.due:
            wake_at = min((each.wake_at for each in awake), default=NEVER)
            return max(min(wake_at - now, REREAD).total_seconds(), 0.0)
        ready = self._select(now)
        try:
            self._handle_all(ready, now)
        except KvraftError as error:
            self._schedule.report(error)
            return RETRY_S
        self.answered_at = monotonic()
        if ready:
            self._schedule.report(None)
        return 0.0 if ready else RETRY_S

    def _apply_notices(self) -> None:
        while self.notices:
            notice = self.notices.popleft()
            try:
                self._timelines.apply(notice, is_paused=self.is_paused)
            except Exception:  # an error in one job's trigger must not stop the other jobs
                self._logger.exception("Job %r cannot be scheduled", notice.key[1])

    def _select(self, now: datetime) -> list[Timeline]:
        """Return the due jobs that can be handled now, with at most one job for each job name."""
        ready: list[Timeline] = []
        names = set()
        for timeline in self.due:
            if timeline.name not in names and self._is_ready(timeline, now, len(ready)):
                ready.append(timeline)
                if len(ready) == AT_ONCE:
                    break
            names.add(timeline.name)
        self._apply_notices()
        return ready

    def _is_ready(self, timeline: Timeline, now: datetime, ahead: int) -> bool:
        if timeline.is_over:
            return True
        # If this process has no free thread, leave the job to other processes. Exceptions:
        # - A one-off job without an ID is queued here, because it may exist only in this process.
        # - A job that has reached `max_instances` is handled here, because skipping needs no
        #   thread.
        own = sum(not each.is_over for each in timeline.batches.values())
        may_start = timeline.next <= now and own < timeline.job.max_instances
        if may_start and not timeline.is_private and not self._host.has_room(timeline.job, ahead):
            return False
        if timeline.until is not None:
            return True
        if not self._host.poll(timeline.key):
            return False
        self._apply_notices()
        local = timeline.job.next_run_time
        return self.stop_at != NEVER or local is None or now - local < STALLED

    def _handle_all(self, ready: list[Timeline], selected_at: datetime) -> None:
        """Handle jobs concurrently. Raises KvraftError if a store request fails for any job."""
        futures = [in_background(partial(self._handle, each, selected_at)) for each in ready]
        wait(futures)
        outage = None
        for timeline, future in zip(ready, futures, strict=True):
            error = future.exception()
            if isinstance(error, KvraftError) and not isinstance(error, InvalidRequest):
                outage = error
            elif error is not None:
                self._logger.error("Job %r cannot be scheduled", timeline.job.name, exc_info=error)
                timeline.retry_at = datetime.now(UTC) + FAULT_PAUSE
                if timeline.until is not None:
                    self._timelines.drop(timeline)
            elif future.result():
                self._timelines.drop(timeline)
        if outage is not None:
            raise outage

    def _handle(self, timeline: Timeline, selected_at: datetime) -> bool:
        """Read a job's record from the store, and run the job if it is due. Return True if the job
        has no fire times left and need not be tracked any longer.
        """
        if timeline.is_over and not timeline.is_removed and (timeline.read_at or timeline.is_empty):
            return True
        record = self._schedule.read(timeline.name, datetime.now(UTC))
        now = datetime.now(UTC)
        was_due = timeline.next <= selected_at
        if not timeline.is_empty and not self._follow(timeline, record, now):
            return False
        if timeline.is_over:
            # Clear the stored trigger of a removed job, so that adding the job again starts a new
            # schedule instead of catching up on missed runs.
            is_stored = record.state.get("trigger") == timeline.description
            forgotten = record.state | {"trigger": ""}
            return not (timeline.is_removed and is_stored) or self._schedule.write(
                record, state=forgotten
            )
        # A job that became due just now waits for the next loop iteration, because the dispatcher
        # has not yet checked that a thread is free for it.
        if was_due and timeline.next <= now:
            self._fire(timeline, record, now)
        return False

    def _follow(self, timeline: Timeline, record: Record, now: datetime) -> bool:
        """Update a job's next fire time from its record in the store, and rewrite the record if it
        is outdated. Return False if the caller must read the record again.
        """
        is_written = timeline.follow(record, now)
        if is_written:
            running = record.state.get("running", [])
            state = timeline.state(timeline.next, record.last_key.text, running)
            if not self._schedule.write(record, state=state):
                return False
        if timeline.requested is not None and timeline.requested < timeline.next:
            self._logger.info(
                'Job "%s" is not run at the requested time %s: the job has run before, so it '
                "keeps its stored next run time",
                timeline.job.name,
                timeline.local(timeline.requested),
            )
        timeline.read_at, timeline.requested = now, None
        return not is_written

    def _fire(self, timeline: Timeline, record: Record, now: datetime) -> None:
        """Run a due job, or report its fire times as missed or skipped. Do nothing if another
        process has handled these fire times first.
        """
        job = timeline.job
        times, following = timeline.fire_times(now)
        noticed = max(self._busy_since or now, timeline.since, now - PATIENCE)
        running = self._running(timeline, record)
        is_full = len(running) >= job.max_instances
        batch = Batch(job, timeline.key[0], self._schedule, self._logger, timeline.permit)
        batch.waited = now - noticed
        batch.times = [] if is_full else [at for at in times if not is_missed(job, at, noticed)]
        if not self._advance(timeline, record, batch, following=following, running=running):
            return
        if is_full:
            batch.skip(times)
        else:
            for at in times[: len(times) - len(batch.times)]:
                batch.miss(at)
        if timeline.permit.is_revoked or not self._host.launch(batch):
            batch.withdraw()

    def _advance(
        self,
        timeline: Timeline,
        record: Record,
        batch: Batch,
        *,
        following: datetime,
        running: list[str],
    ) -> bool:
        """Atomically store the job's next fire time and reserve the due runs for this process.
        Return False if another process changed the job's record first.
        """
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
        """Return the fire times of the job's running instances, across all processes."""
        if timeline.is_private:
            return []
        noted = (*record.state.get("running", ()), record.last_key.text)
        candidates = {at for at in noted if at is not None}
        found = []
        for at in sorted(candidates):
            # For this process's own runs, use the in-memory state, because the stored records may
            # be outdated after an outage.
            own = timeline.batches.get(at)
            if self._schedule.is_running(timeline.name, at) if own is None else not own.is_over:
                found.append(at)
        timeline.batches = {at: each for at, each in timeline.batches.items() if at in candidates}
        return found
