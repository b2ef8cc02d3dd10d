"""Executors that let several APScheduler 3 processes share their jobs.

Together, the processes produce the same runs as one process with a persistent job store.

    scheduler = BackgroundScheduler(executors={"default": OnceExecutor("shop")})

For `AsyncIOScheduler`, use `AsyncIOOnceExecutor`.
"""
# mypy: disable-error-code="misc"
# APScheduler has no type annotations, so mypy would reject subclasses of its classes.

import asyncio
import atexit
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from datetime import UTC, datetime
from functools import partial
from math import inf
from threading import Event, Thread
from time import monotonic
from typing import Any

from apscheduler import events, version_info
from apscheduler.executors.base import BaseExecutor
from apscheduler.schedulers.base import STATE_RUNNING
from apscheduler.util import iscoroutinefunction_partial

from kvraft_client._process.telemetry import mark_as_background
from kvraft_client._scheduling.background import WAIT_S, in_background
from kvraft_client._scheduling.batch import Batch, Permit
from kvraft_client._scheduling.dispatcher import Dispatcher, Host
from kvraft_client._scheduling.job_names import name_of
from kvraft_client._scheduling.name_check import NameCheck
from kvraft_client._scheduling.records import Schedule
from kvraft_client._scheduling.timeline import NEVER
from kvraft_client._scheduling.timelines import Change, Notice
from kvraft_client.errors import InvalidRequest

__all__ = ["AsyncIOOnceExecutor", "OnceExecutor", "name_of"]

if version_info < (3, 11, 4):
    raise ImportError(
        "kvraft_client.apscheduler needs APScheduler 3.11.4 or newer, because older versions could "
        "repeat a job when the clocks change: upgrade APScheduler"
    )

LOOP_ALIVE_S = 0.25
"""The event loop counts as blocked if it has not responded for this many seconds. While the loop is
blocked, the asyncio executor leaves due jobs to other processes.
"""

_CHANGES = {
    events.EVENT_JOB_ADDED: Change.ADDED,
    events.EVENT_JOB_MODIFIED: Change.MODIFIED,
    events.EVENT_JOB_REMOVED: Change.REMOVED,
    events.EVENT_JOB_SUBMITTED: Change.SEEN,  # sent after `next_run_time` has advanced
}
_MASS_REMOVALS = events.EVENT_ALL_JOBS_REMOVED | events.EVENT_JOBSTORE_REMOVED
_SCHEDULER_EVENTS = (
    events.EVENT_SCHEDULER_STARTED
    | events.EVENT_SCHEDULER_PAUSED
    | events.EVENT_SCHEDULER_RESUMED
    | events.EVENT_JOBSTORE_ADDED
)

_exiting = Event()
"""Set when the process exits, so that scheduler threads do not reopen the closed kvraft client."""
atexit.register(_exiting.set)


class OnceExecutor(BaseExecutor):
    """An APScheduler executor that runs each due job in only one of the processes that schedule it.

    Jobs run in threads. The store holds each job's next fire time, so these options apply across
    all processes:

    - `misfire_grace_time`: how late a run can still start if no process was running at its
      scheduled time. None means no limit.
    - `coalesce`: if True, several missed runs become one run. If False, they run one after another.
    - `max_instances`: the limit counts the job's running instances in all processes.
    - `jitter`: one process picks the random delay, and all processes use that delay.

    For an interval trigger without a `start_date`, the next fire time depends on what happened to
    the job:

    - After a process restart, the schedule continues from the fire time in the store.
    - After `resume_job`, intervals are counted from the time at which this process started.
    - If the job is removed and added again, intervals are counted from the current time.

    The executor treats a `start_date` with non-zero microseconds as unset, because it looks like
    the default that APScheduler computes from the current time.

    `EVENT_JOB_SUBMITTED` is emitted in every process, but the events for a run's outcome are
    emitted in only one process. `job.next_run_time` reflects only the local scheduler.

    The processes also differ from a single scheduler in these ways:

    - If a due job has to wait for kvraft or a free thread, the first four minutes do not count
      toward `misfire_grace_time`.
    - After `remove_job` or `pause_job` has returned, this process starts no run of the job, even if
      one was already due. There is one exception: if the process is already catching up on several
      missed runs, `pause_job` does not stop the rest of them.
    - Postponing a job's next run in one process postpones it in all processes.
    - Once a job has run, only a change of its trigger can make its next run earlier. Otherwise,
      every process that rescheduled the job would cause an extra run.
    - If you delete a job from your code without calling `remove_job` and add it back later, the
      runs that were due in between count as missed.
    - A `date` job with a fixed `run_date` runs once, even if every process start adds it again.
    """

    def __init__(self, name: str, *, endpoints: str | None = None, max_workers: int = 10) -> None:
        """The executor connects to the cluster in the background once it has jobs.

        Args:
            name: The name of the schedule. Executors with the same name share their jobs; see
                `name_of` for how jobs are matched.
            endpoints: The cluster's endpoints. Defaults to `KVRAFT_ENDPOINTS`.
            max_workers: The number of threads for jobs. While all threads are busy, this process
                leaves due jobs to the other processes.
        """
        super().__init__()
        self._schedule = Schedule(f"apscheduler/{name}", endpoints)
        self._max_workers = int(max_workers)
        self._in_threads: set[Future[Any]] = set()

    def start(self, scheduler: Any, alias: str) -> None:
        """Start tracking the jobs of a scheduler. APScheduler calls this method.

        Args:
            scheduler: The scheduler that owns this executor.
            alias: The executor's name in that scheduler.
        """
        super().start(scheduler, alias)
        self._alias = alias
        self._pool = ThreadPoolExecutor(self._max_workers)
        host = Host(self._poll, self._has_room, self._launch)
        self._dispatcher = Dispatcher(self._schedule, host, self._logger)
        self._wakeup, self._is_closed = Event(), False
        self._permits: dict[tuple[str, str], Permit] = {}
        self._names = NameCheck()
        scheduler.add_listener(self._on_mass_removal, _MASS_REMOVALS)
        scheduler.add_listener(self._on_job_event, sum(_CHANGES))
        scheduler.add_listener(self._on_scheduler_event, _SCHEDULER_EVENTS)
        self._on_scheduler_event(None)
        self._start_thread()

    def shutdown(self, wait: bool = True) -> None:  # noqa: FBT001, FBT002 - APScheduler's signature
        """Stop claiming jobs. APScheduler calls this method.

        A `date` job that is due but has not started is logged as a warning.

        Args:
            wait: Whether to run the jobs that are already due, and wait until they finish. If the
                store does not respond for 3 s, the executor stops waiting for jobs that have not
                started.
        """
        if self._scheduler is None:  # the executor was removed before the scheduler started
            return
        self._scheduler.remove_listener(self._on_mass_removal)
        self._scheduler.remove_listener(self._on_job_event)
        self._scheduler.remove_listener(self._on_scheduler_event)
        dispatcher = self._dispatcher
        dispatcher.stop_at, dispatcher.answered_at = datetime.now(UTC), monotonic()
        self._wakeup.set()
        while wait and self._thread.is_alive():
            left_s = dispatcher.answered_at + WAIT_S - monotonic()
            if left_s <= 0:
                break
            self._thread.join(left_s)
        self._is_closed = dispatcher.is_paused = True
        for each in dispatcher.due:
            if not each.recurs and not each.is_over:
                self._logger.warning(
                    'Job "%s" is due, but might not run because this scheduler is shutting down',
                    each.job.name,
                )
        self._wakeup.set()
        self._pool.shutdown(wait)

    def submit_job(self, job: Any, run_times: list[datetime]) -> None:
        """Accept a job that this process's scheduler considers due. APScheduler calls this method.

        The job does not necessarily run here. The schedule in the store determines when the job
        runs, and in which process.

        Args:
            job: The job.
            run_times: The fire times that the local scheduler considers due.

        Raises:
            InvalidRequest: The job needs an explicit ID, or is a coroutine that this executor
                cannot await. The scheduler logs the error.
        """
        self._check(job)
        now, last = datetime.now(UTC), run_times[-1]
        is_final = job.trigger.get_next_fire_time(last, now.astimezone(last.tzinfo)) is None
        key = _key_of(job)
        permit, submitted = self._permit(key), last.astimezone(UTC)
        if is_final:  # APScheduler now removes the job itself, which must not stop the last run
            self._permits.pop(key, None)
        self._send(
            Notice(Change.SUBMITTED, now, key, job, run_times[0], submitted, is_final, permit)
        )

    def _check(self, job: Any) -> None:
        name_of(job)
        if iscoroutinefunction_partial(job.func):  # a thread would never await the coroutine
            raise InvalidRequest(
                f"OnceExecutor cannot run job {job.name!r}, because the job is a coroutine: use "
                "AsyncIOScheduler with AsyncIOOnceExecutor"
            )

    # -- Notices for the dispatcher

    def _on_job_event(self, event: Any) -> None:
        change, key = _CHANGES[event.code], (event.jobstore, event.job_id)
        # Ignore job events until the scheduler starts, because all jobs are loaded at that point.
        if self._scheduler.running:
            is_gone = change is Change.REMOVED
            self._notify(change, key, None if is_gone else self._scheduler.get_job(key[1], key[0]))

    def _on_mass_removal(self, event: Any) -> None:
        for key in self._permits.copy():
            if event.alias in (None, key[0]):
                self._notify(Change.POLLED, key, None)

    def _on_scheduler_event(self, _event: Any) -> None:
        if self._scheduler.running:
            for job in self._scheduler.get_jobs():
                self._notify(Change.SEEN, _key_of(job), job)
        self._dispatcher.is_paused = self._scheduler.state != STATE_RUNNING
        self._wakeup.set()

    def _notify(self, change: Change, key: tuple[str, str], job: Any) -> None:
        now = datetime.now(UTC)
        if job is None and (permit := self._permits.pop(key, None)):
            permit.is_revoked = True
            permit.removed.set()
        if job is None or not self._can_run(job):
            self._names.forget(key)
            self._send(Notice(change, now, key))
        else:
            self._names.note(key, job, is_changed=change in (Change.ADDED, Change.MODIFIED))
            at = job.next_run_time
            # Both paused and finished jobs have no next run time. Treat such a job as finished only
            # if it was just added or run and its trigger will never fire again.
            is_new = change in (Change.ADDED, Change.SEEN)
            has_ended = is_new and not (at or job.trigger.get_next_fire_time(None, now))
            permit = self._permit(key)
            permit.is_revoked |= change is Change.MODIFIED and at is None
            self._send(Notice(change, now, key, job, at, is_final=has_ended, permit=permit))

    def _permit(self, key: tuple[str, str]) -> Permit:
        """Return the `Permit` that lets this process start a job. Pausing a job revokes its permit,
        so a resumed job gets a new one.
        """
        permit = self._permits.setdefault(key, Permit())
        if permit.is_revoked:
            permit = self._permits[key] = Permit(removed=permit.removed)
        return permit

    def _can_run(self, job: Any) -> bool:
        try:
            self._check(job)
        except InvalidRequest:  # the error is logged later, when the job is due
            return False
        return bool(job.executor == self._alias)

    def _send(self, notice: Notice) -> None:
        self._dispatcher.notices.append(notice)
        self._wakeup.set()

    # -- The dispatcher's thread, and the functions that the dispatcher calls

    def _start_thread(self) -> None:
        given = self._dispatcher, self._wakeup
        self._thread = Thread(target=_dispatch, args=given, name="kvraft-schedule", daemon=True)
        self._thread.start()

    def _poll(self, key: tuple[str, str]) -> bool:
        """Reload a job from APScheduler's job store, to detect changes.

        Args:
            key: The alias of the job store, and the job's ID.

        Returns:
            False if APScheduler's job store failed.
        """
        # Skip the lookup during shutdown, when `get_job` would block on the scheduler's lock.
        if self._scheduler.running:
            try:
                job = self._scheduler.get_job(key[1], key[0])
                if self._scheduler.running:
                    self._notify(Change.POLLED, key, job)
            except Exception as error:  # noqa: BLE001 - each job store has errors of its own
                self._logger.warning("Error getting job %r from its job store: %s", key[1], error)
                return False
        return True

    def _has_room(self, job: Any, ahead: int) -> bool:
        """Return whether a thread is free for a job.

        Args:
            job: The job that is due.
            ahead: The number of other jobs that will start first.
        """
        try:
            self._pool.submit(bool).cancel()
        except RuntimeError:  # the executor or the interpreter is shutting down
            return False
        is_free = len(self._in_threads) + ahead < self._max_workers
        return is_free or iscoroutinefunction_partial(job.func)

    def _launch(self, batch: Batch) -> bool:
        """Start executing a job's due runs. Return False if the executor has shut down.

        Args:
            batch: The runs of one job that this process has reserved in the store.
        """
        try:
            super().submit_job(batch, batch.times)
        except RuntimeError:  # the pool, the event loop or the interpreter has shut down
            return False
        return True

    def _do_submit_job(self, batch: Batch, _run_times: list[datetime]) -> None:
        future = self._pool.submit(batch.run)
        self._in_threads.add(future)
        future.add_done_callback(partial(self._on_thread_done, batch))

    def _on_thread_done(self, batch: Batch, future: Future[list[Any]]) -> None:
        self._in_threads.discard(future)
        self._wakeup.set()
        self._report(batch, future)

    def _report(self, batch: Batch, future: Future[list[Any]]) -> None:
        """Pass the events of a job's finished runs to the scheduler's listeners."""
        try:
            found = future.result()
        except BaseException as error:  # noqa: BLE001 - it is logged
            self._run_job_error(batch.id, error, error.__traceback__)
        else:
            self._run_job_success(batch.id, found)


class AsyncIOOnceExecutor(OnceExecutor):
    """An `OnceExecutor` for `AsyncIOScheduler`.

    Coroutine jobs run on the scheduler's event loop, and other jobs run in threads. While the event
    loop is blocked, this process starts no jobs, and other processes with the same schedule run
    them instead.
    """

    def __init__(self, name: str, *, endpoints: str | None = None, max_workers: int = 32) -> None:
        """The executor connects to the cluster in the background once it has jobs.

        Args:
            name: The name of the schedule. Executors with the same name share their jobs.
            endpoints: The cluster's endpoints. Defaults to `KVRAFT_ENDPOINTS`.
            max_workers: The number of threads for jobs that are not coroutines.
        """
        super().__init__(name, endpoints=endpoints, max_workers=max_workers)
        self._tasks: set[asyncio.Task[Any] | None] = set()

    def start(self, scheduler: Any, alias: str) -> None:
        """Start tracking the jobs of a scheduler. APScheduler calls this method.

        Args:
            scheduler: The scheduler that owns this executor.
            alias: The executor's name in that scheduler.
        """
        self._loop = scheduler._eventloop  # noqa: SLF001 - as APScheduler's own executor does
        self._context = copy_context()
        self._answered_at, self._is_asked = -inf, False
        super().start(scheduler, alias)

    def shutdown(self, wait: bool = True) -> None:  # noqa: ARG002, FBT001, FBT002 - as above
        """Stop taking new jobs and cancel running coroutines. APScheduler calls this method.

        Args:
            wait: Ignored, because waiting would block the event loop.
        """
        super().shutdown(wait=False)
        for task in self._tasks:
            if task is not None:
                task.cancel()

    def _check(self, job: Any) -> None:
        name_of(job)

    def _has_room(self, job: Any, ahead: int) -> bool:
        """Return whether a job can start now, which requires a responsive event loop.

        Args:
            job: The job that is due.
            ahead: The number of other jobs that will start first.
        """
        if monotonic() - self._answered_at < LOOP_ALIVE_S:
            return super()._has_room(job, ahead)
        if not self._is_asked:
            self._is_asked = True
            with suppress(RuntimeError):  # the event loop is closed
                self._call_soon(self._answer)
        return False

    def _answer(self) -> None:
        self._answered_at, self._is_asked = monotonic(), False
        self._wakeup.set()

    def _call_soon(self, function: Callable[..., None], *given: Any) -> None:
        """Call a function on the event loop, with the context variables that were set when the
        scheduler started.
        """
        self._loop.call_soon_threadsafe(function, *given, context=self._context.copy())

    def _do_submit_job(self, batch: Batch, run_times: list[datetime]) -> None:
        if not iscoroutinefunction_partial(batch.job.func):
            super()._do_submit_job(batch, run_times)
        elif self._is_closed:
            raise RuntimeError("the executor has shut down")
        else:
            self._call_soon(self._create_task, batch)

    def _create_task(self, batch: Batch) -> None:
        task = self._loop.create_task(self._run_coroutine(batch))
        task.add_done_callback(partial(super()._report, batch))
        task.add_done_callback(self._tasks.discard)

    async def _run_coroutine(self, batch: Batch) -> list[Any]:
        if batch.claim is not None and self._is_closed:
            in_background(batch.withdraw)
            return []
        self._tasks.add(asyncio.current_task())
        return await batch.run_coroutine()

    def _report(self, batch: Batch, future: Future[list[Any]]) -> None:
        """Call the scheduler's listeners on the event loop, as APScheduler's own executor does."""
        if not self._loop.is_closed():
            self._call_soon(super()._report, batch, future)


def _key_of(job: Any) -> tuple[str, str]:
    return job._jobstore_alias, job.id  # noqa: SLF001 - every executor needs the alias


def _dispatch(dispatcher: Dispatcher, wakeup: Event) -> None:
    """Run the dispatcher until shutdown has been requested and no job is still due."""
    mark_as_background()
    while not _exiting.is_set():
        wakeup.clear()
        is_stopping = dispatcher.stop_at != NEVER
        pause_s = dispatcher.step()
        if is_stopping and (dispatcher.is_paused or not dispatcher.due):
            return
        wakeup.wait(pause_s)
