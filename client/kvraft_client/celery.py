"""A Celery beat scheduler that can run on several machines at once.

Together, the beat processes send the same tasks as a single beat process.

    app.conf.beat_scheduler = "kvraft_client.celery:Scheduler"
"""
# mypy: disable-error-code="misc"
# Celery has no type annotations, so mypy would reject subclasses of its classes.

import logging
from concurrent.futures import wait
from contextlib import ExitStack
from datetime import datetime
from functools import partial
from math import inf
from typing import Any

from celery import beat, version_info
from celery.schedules import crontab

from kvraft_client._process.telemetry import recording
from kvraft_client._scheduling.background import WAIT_S, in_background
from kvraft_client._scheduling.records import CLOCKS_S, RETRY_S, Record, Schedule, end
from kvraft_client._scheduling.roster import RENEW_S, Roster
from kvraft_client.errors import InvalidRequest, KvraftError

if version_info < (5, 7):
    raise ImportError(
        "kvraft_client.celery needs Celery 5.7 or newer, because older versions could send a task "
        "twice or late: upgrade Celery"
    )

_LOG = logging.getLogger("kvraft_client")


class Scheduler(beat.Scheduler):
    """A beat scheduler that keeps its state in kvraft. Any number of beat processes can run it.

    Celery creates the scheduler, which reads two settings of the Celery application:

    - `kvraft_schedule_name`: the name of the schedule. Beat processes that use the same name share
      one schedule. Defaults to the application's name, or "celery". If you change the name, the
      last run times are not carried over.
    - `kvraft_endpoints`: the cluster's endpoints. Defaults to `KVRAFT_ENDPOINTS`.

    Two running beat processes may define different tasks under the same schedule entry name, for
    example during a rolling deployment. Both tasks are then sent to the broker, with a warning. To
    tell them apart, the store records the second task under the name `ENTRY (TASK)`.

    If you remove a schedule entry and add it back before kvraft has forgotten it, beat sends the
    missed task. kvraft forgets the entry after beat has run without it for six hours, or after a
    beat process has started and exited without it. Changing the time zone keeps each entry's last
    run time.

    If a beat process is killed, the other beat processes assume for up to six hours that it is
    still running.

    The scheduler opens a new broker connection whenever tasks are due. If the broker is
    unreachable, the tasks stay due until a beat process can send them.
    """

    def __init__(self, app: Any, *given: Any, **named: Any) -> None:
        name = app.conf.get("kvraft_schedule_name") or app.main or "celery"
        self._records = Schedule(f"beat/{name}", app.conf.get("kvraft_endpoints"))
        self._roster = Roster(self._records, app.now())
        self._renewed_at = -inf
        self._built_in: set[str] = set()
        """Names of Celery's built-in schedule entries, such as the result cleanup. Their first run
        is scheduled relative to the start of this process, as in Celery's default scheduler.
        """
        self._send_error: Exception | None = None
        super().__init__(app, *given, **named)

    def setup_schedule(self) -> None:
        """Load the configured entries and their last run times. Celery calls this method.

        Raises:
            InvalidRequest: The cluster's endpoints are not configured.
        """
        self.merge_inplace(self.app.conf.beat_schedule)
        configured = set(self.schedule)
        self.install_default_entries(self.schedule)
        self._built_in = set(self.schedule) - configured
        try:
            with recording(calls=False):
                self._declare()
        except InvalidRequest:
            raise
        except KvraftError as error:
            self._records.report(error)

    def tick(self, *_given: Any, **_named: Any) -> float:
        """Send the tasks that are due. Celery calls this method.

        Returns:
            The number of seconds until the next call.
        """
        try:
            with recording(calls=False), ExitStack() as connections:
                self._declare()
                pause_s = self._send_due(connections)
        except KvraftError as error:
            self._records.report(error)
            return RETRY_S
        self._records.report(None)
        return pause_s

    def close(self) -> None:
        """Record in the store that this beat process has stopped, waiting at most 3 s."""
        if self._renewed_at > -inf and not self._records.is_unavailable:
            # Record the shutdown only once, although Celery calls `close` twice (once from a signal
            # handler).
            self._renewed_at = -inf
            leave = partial(self._roster.renew, self.app.now(), is_closing=True)
            wait([in_background(leave)], WAIT_S)
        super().close()

    def apply_async(self, entry: Any, *given: Any, **named: Any) -> Any:
        """Send an entry's task to the broker. Celery calls this method.

        If sending fails, the run is recorded as failed in the store.

        Args:
            entry: The schedule entry.
            given: Positional arguments for Celery's `Scheduler.apply_async`.
            named: Keyword arguments for Celery's `Scheduler.apply_async`.
        """
        try:
            return super().apply_async(entry, *given, **named)
        except Exception as error:
            self._send_error = error
            raise

    def _declare(self) -> None:
        """Register this process's schedule entries in the store, and renew them periodically."""
        now, declared = self.app.now(), self._roster.declared
        for name in declared.keys() - self.schedule.keys():
            del declared[name]
        if abs(now.timestamp() - self._renewed_at) >= RENEW_S:
            self._roster.renew(now)
            self._renewed_at = now.timestamp()
            for name, entry in self.schedule.items():
                # A last run time in the future comes from a machine with a wrong clock. Reload it
                # from the store, in case an operator has since deleted the bad value.
                if entry.last_run_at.timestamp() > now.timestamp() + CLOCKS_S:
                    self._roster.declared.pop(name, None)
        for name in self.schedule.keys() - self._roster.declared.keys() - self._built_in:
            entry = self.schedule[name]
            since = min(entry.last_run_at, entry.default_now(), key=datetime.timestamp)
            entry.last_run_at = self._roster.declare(name, entry.task, since, now)

    def _send_due(self, connections: ExitStack) -> float:
        pause_s, producer = min(self.max_interval, RENEW_S / 2), None
        for entry in list(self.schedule.values()):
            is_due, next_s = self._check(entry)
            if not is_due:
                pause_s = min(pause_s, next_s)
                continue
            pause_s = 0
            declared = self._roster.declared.get(entry.name)
            job = entry.name if declared is None else declared.job
            record = self._records.read(job, entry.default_now())
            if record.last is not None and record.last.timestamp() > entry.last_run_at.timestamp():
                entry.last_run_at = record.last  # another beat process has already sent the task
                continue
            producer = producer or self._connect(connections)
            if producer is None:
                return RETRY_S
            self._send(entry, record, producer)
        return float(pause_s)

    def _check(self, entry: Any) -> tuple[bool, float]:
        """Return whether an entry is due, and the number of seconds until the next check."""
        try:
            is_due, next_s = self.is_due(entry)
            now = entry.default_now()
            # If the schedule would be due again immediately after this run, limit its rate.
            if is_due and entry.schedule.is_due(now)[0]:
                return _pace(entry, now, next_s or 0)
        except Exception:  # noqa: BLE001 - a faulty schedule must not stop the other entries
            _LOG.exception("the next run of entry %r cannot be computed", entry.name)
            return False, inf
        return is_due, inf if next_s is None else next_s

    def _connect(self, connections: ExitStack) -> Any:
        """Return a producer on a new broker connection, or None if the broker is unreachable.

        An existing connection is not reused, because it can appear open after the broker has
        failed. This process would then reserve due tasks that it cannot send.
        """
        connection = self.connection  # reuse the object, which remembers the working broker URL
        connections.callback(connection.release)
        try:
            connection.ensure_connection(
                max_retries=len(connection.alt), interval_start=0, interval_step=0
            )
            return self.Producer(connection, auto_declare=False)
        except Exception as error:  # noqa: BLE001 - each transport has errors of its own
            _LOG.error("cannot send the due tasks, because the broker is unreachable: %s", error)
            return None

    def _send(self, entry: Any, record: Record, producer: Any) -> None:
        claim = self._records.claim(record, entry.default_now())
        if claim is not None:
            self.reserve(entry).last_run_at = claim.at
            self._send_error = None
            with recording(calls=True):  # signal handlers and eager tasks are application code
                self.apply_entry(entry, producer=producer)
            end(claim.run, self._send_error)


def _pace(entry: Any, now: datetime, pause_s: float) -> tuple[bool, float]:
    """Rate-limit a schedule entry that Celery reports as due again immediately after each run.

    This happens to a crontab during the repeated hour at the end of daylight saving time. A crontab
    is limited to one run per matching minute, and any other schedule to one run every `pause_s`
    seconds.

    Returns:
        Whether to send the task now, and the seconds until the next check.
    """
    since_s, schedule = now.timestamp() - entry.last_run_at.timestamp(), entry.schedule
    if not isinstance(schedule, crontab):
        return since_s >= pause_s, pause_s - since_s
    into_minute_s = now.second + now.microsecond / 1e6
    matches = now.hour in schedule.hour and now.minute in schedule.minute
    return matches and since_s > into_minute_s + 1e-3, 60 - into_minute_s
