"""Celery beat on several machines: together, the beats send what a single beat would send.

app.conf.beat_scheduler = "kvraft_client.celery:Scheduler"
"""
# mypy: disable-error-code="misc"
# Celery has no types.

import logging
from concurrent.futures import wait
from contextlib import ExitStack
from datetime import datetime
from functools import partial
from math import inf
from typing import Any

from celery import beat
from celery.schedules import crontab

from kvraft_client._scheduling.background import WAIT_S, in_background
from kvraft_client._scheduling.roster import RENEW_S, Roster
from kvraft_client.errors import InvalidRequest, KvraftError
from kvraft_client.schedules import CLOCKS_S, RETRY_S, Record, Schedule, end

_LOG = logging.getLogger("kvraft_client")


class Scheduler(beat.Scheduler):
    """A beat scheduler that keeps its state in kvraft. Any number of beats may run at once.

    Celery settings:
        kvraft_endpoints: the cluster; by default `KVRAFT_ENDPOINTS`.
        kvraft_schedule_name: beats with the same name share their entries; by default the name of
            the Celery application.
    """

    def __init__(self, app: Any, *given: Any, **named: Any) -> None:
        """Take the arguments of `celery.beat.Scheduler`."""
        name = app.conf.get("kvraft_schedule_name") or app.main or "celery"
        self._records = Schedule(f"beat/{name}", app.conf.get("kvraft_endpoints"))
        self._roster = Roster(self._records, app.now())
        self._renewed_at = -inf
        self._built_in: set[str] = set()
        """Celery's own entries. As in its own scheduler, they count from the start of the beat."""
        self._send_error: Exception | None = None
        super().__init__(app, *given, **named)

    def setup_schedule(self) -> None:
        """Load the entries of the settings, and continue from their last runs in the store.

        Raises:
            InvalidRequest: the cluster is not configured.

        """
        self.merge_inplace(self.app.conf.beat_schedule)
        configured = set(self.schedule)
        self.install_default_entries(self.schedule)
        self._built_in = set(self.schedule) - configured
        try:
            self._declare()
        except InvalidRequest:
            raise
        except KvraftError as error:
            self._records.report(error)

    def tick(self, *_given: Any, **_named: Any) -> float:
        """Send the tasks that are due, and return the number of seconds until the next call."""
        try:
            self._declare()
            with ExitStack() as connections:
                pause_s = self._send_due(connections)
        except KvraftError as error:
            self._records.report(error)
            return RETRY_S
        self._records.report(None)
        return pause_s

    def close(self) -> None:
        """Tell the other beats that this one has stopped; an outage delays that by 3 s at most."""
        if self._renewed_at > -inf and not self._records.is_unavailable:
            self._renewed_at = -inf  # Celery calls this twice, once from a signal handler
            leave = partial(self._roster.renew, self.app.now(), is_closing=True)
            wait([in_background(leave)], WAIT_S)
        super().close()

    def apply_async(self, entry: Any, *given: Any, **named: Any) -> Any:
        """Send a task, and keep the error, which `apply_entry` only logs."""
        try:
            return super().apply_async(entry, *given, **named)
        except Exception as error:
            self._send_error = error
            raise

    def _declare(self) -> None:
        """Declare the entries that are new in this beat, and renew the declarations in time."""
        now, declared = self.app.now(), self._roster.declared
        for name in declared.keys() - self.schedule.keys():
            del declared[name]
        if abs(now.timestamp() - self._renewed_at) >= RENEW_S:
            self._roster.renew(now)
            self._renewed_at = now.timestamp()
            for name, entry in self.schedule.items():
                # A wrong clock has written a last run in the future; an operator may delete it.
                if entry.last_run_at.timestamp() > now.timestamp() + CLOCKS_S:
                    self._roster.declared.pop(name, None)
        for name in self.schedule.keys() - self._roster.declared.keys() - self._built_in:
            entry = self.schedule[name]
            since = min(entry.last_run_at, entry.default_now(), key=datetime.timestamp)
            _set_last_run(entry, self._roster.declare(name, entry.task, since, now))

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
                _set_last_run(entry, record.last)  # another beat has sent it
                continue
            producer = producer or self._connect(connections)
            if producer is None:
                return RETRY_S
            self._send(entry, record, producer)
        return float(pause_s)

    def _check(self, entry: Any) -> tuple[bool, float]:
        """Return whether an entry is due, and else in how many seconds to check it again."""
        try:
            is_due, next_s = self.is_due(entry)
            now = entry.default_now()
            if is_due and entry.schedule.is_due(now)[0]:  # it would be due again at once
                return _pace(entry, now, next_s or 0)
        except Exception:  # noqa: BLE001 - a faulty schedule must not stop the other entries
            _LOG.exception("the next run of entry %r cannot be computed", entry.name)
            return False, inf
        return is_due, inf if next_s is None else next_s

    def _connect(self, connections: ExitStack) -> Any:
        """Return a producer on a new connection, or None if the broker is unreachable.

        A beat that cannot send must leave the task to the other beats. An old connection can look
        open although the broker is gone.
        """
        connection = self.connection  # it remembers which of several broker URLs worked
        connections.callback(connection.release)
        try:
            connection.ensure_connection(
                max_retries=len(connection.alt), interval_start=0, interval_step=0
            )
            return self.Producer(connection, auto_declare=False)
        except Exception as error:  # noqa: BLE001 - each transport has errors of its own
            _LOG.error("due tasks are not sent by this beat: the broker is unreachable: %s", error)
            return None

    def _send(self, entry: Any, record: Record, producer: Any) -> None:
        claim = self._records.claim(record, entry.default_now())
        if claim is not None:
            self.reserve(entry).last_run_at = claim.at
            self._send_error = None
            self.apply_entry(entry, producer=producer)
            end(claim.run, self._send_error)


def _pace(entry: Any, now: datetime, pause_s: float) -> tuple[bool, float]:
    """Decide for a schedule that is due whatever its last run is; return what `_check` returns.

    A custom schedule sets its pace by `pause_s`. A crontab gets into this state in the hour that is
    repeated in autumn, where Celery's own scheduler sends the task without pause.
    """
    since_s, schedule = now.timestamp() - entry.last_run_at.timestamp(), entry.schedule
    if not isinstance(schedule, crontab):
        return since_s >= pause_s, pause_s - since_s
    into_minute_s = now.second + now.microsecond / 1e6
    matches = now.hour in schedule.hour and now.minute in schedule.minute
    return matches and since_s > into_minute_s + 1e-3, 60 - into_minute_s


def _set_last_run(entry: Any, last: datetime) -> None:
    """Set the last run in the schedule's time zone: Celery 5.5 and 5.6 read crontabs in it."""
    zone = entry.default_now().tzinfo
    entry.last_run_at = last if zone is None else last.astimezone(zone)
