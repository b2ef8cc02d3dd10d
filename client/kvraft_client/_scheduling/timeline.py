"""Computes the fire times of one APScheduler job from its stored record, without I/O.

The stored state of a recurring job has these fields:

    trigger   the description of the trigger; empty once the job was removed
    next      the next fire time, with its jitter; null if the trigger has finished
    last      the last run time when `next` was computed
    running   the fire times of the runs that may still be in progress
    written   the time of this write, by the writer's clock

All comparisons use UTC, because Python ignores daylight saving shifts when it compares two times in
the same zone.
"""

from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Any

from kvraft_client._scheduling.batch import Batch, Permit
from kvraft_client._scheduling.job_names import describe, has_id, name_of, recurs
from kvraft_client._scheduling.records import CLOCKS_S, Record, State
from kvraft_client.errors import InvalidRequest

NEVER = datetime.max.replace(tzinfo=UTC)
LONG_AGO = datetime.min.replace(tzinfo=UTC)
REREAD = timedelta(hours=1)
"""Interval at which an idle job's record is read again, in case an operator has edited it."""


@dataclass(eq=False, slots=True)
class Timeline:
    """Tracks the fire times of one APScheduler job until the job is changed, paused or removed."""

    key: tuple[str, str]
    """The alias of the APScheduler job store, and the job's ID."""
    job: Any
    permit: Permit
    since: datetime
    """The time at which this process first saw the job."""
    local_next: datetime | None
    """The next fire time according to the local scheduler; None if the trigger has finished."""
    requested: datetime | None
    """A fire time that the application set with `resume_job` or `next_run_time=`, and that has not
    been stored yet.
    """
    created: datetime | None = None
    """The time at which this process first saw the job's trigger. Defaults to the current time."""
    submitted: datetime = LONG_AGO
    """The latest fire time for which the local APScheduler has passed the job to the executor."""
    until: datetime | None = None
    """The time at which the job was changed, paused or removed. Fire times of the old schedule
    after this time are ignored.
    """
    is_removed: bool = False
    """Whether the application has removed the job."""
    batches: dict[str, Batch] = field(default_factory=dict)
    """The batches of runs that this process recently started for the job. The key is the latest
    fire time in the batch.
    """
    retry_at: datetime = LONG_AGO
    read_at: datetime | None = None
    name: str = field(init=False)
    trigger: Any = field(init=False)
    description: str = field(init=False)
    next: datetime = field(init=False)
    """The job's next fire time, which all scheduler processes share through the store."""
    _zone: tzinfo | None = None
    _last: str | None = None
    """The last run time from which the job's next fire time was computed."""

    def __post_init__(self) -> None:
        self.name, self.trigger = name_of(self.job), self.job.trigger
        self.description = describe(self.trigger, self.created)
        first = self.local_next
        self.next = NEVER if first is None else first.astimezone(UTC)
        self._zone = getattr(self.trigger, "timezone", UTC if first is None else first.tzinfo)

    def has_trigger(self, trigger: Any) -> bool:
        """Return whether a trigger equals this timeline's trigger."""
        return trigger is self.trigger or describe(trigger, self.created) == self.description

    @property
    def recurs(self) -> bool:
        """Whether the job can run more than once."""
        return recurs(self.trigger)

    @property
    def is_over(self) -> bool:
        """Whether no fire time is left, because the trigger has finished or the job was changed."""
        return self.next == NEVER or (self.until is not None and self.next > self.until)

    @property
    def is_private(self) -> bool:
        """Whether this is a one-off job without an ID.

        Such a job may be unrelated to an identical job in another process, so its `max_instances`
        applies only within this process.
        """
        return not self.recurs and not has_id(self.job)

    @property
    def is_empty(self) -> bool:
        """Whether all of this timeline's fire times are cancelled, because the job was paused or
        removed, or was changed before any fire time was due.
        """
        return self.until == LONG_AGO

    @property
    def wake_at(self) -> datetime:
        """The time at which the dispatcher must next read the job's record."""
        if self.read_at is None or self.is_over:
            return self.retry_at
        return max(min(self.next, self.read_at + REREAD), self.retry_at)

    def follow(self, record: Record, now: datetime) -> bool:
        """Update the job's next fire time from the job's stored record. Return True if the caller
        must write the new fire time back to the store.
        """
        state, last, last_text = record.state, record.last, record.last_key.text
        if not self.recurs:
            self.next = NEVER if last is not None and last >= self.next else self.next
            return False
        is_new, is_same = self.read_at is None, state.get("trigger") == self.description
        stored = None
        if is_same and state["written"] <= now.timestamp() + CLOCKS_S:
            self.next = stored = _parse(state["next"])
            self._last = state["last"]
        elif is_new and state:
            self._last = last_text  # the trigger has changed, so do not catch up on missed runs
        # The job's last run time is stored in a separate key, which may have changed on its own. An
        # operator may have deleted that key, or the job may have been run by a process with kvraft
        # 0.3.0 or with a different trigger.
        has_moved, self._last = self._last != last_text, last_text
        if has_moved or (last is not None and last >= self.next):
            self.next = self.after(last, now)
        if self.requested is not None:
            # An application may ask for an early run at startup, as with `next_run_time=now`. Allow
            # that only if the job has never run, or each new process would run the job again.
            self.next = self.requested if last is None else max(self.next, self.requested)
        # If the stored state belongs to a different trigger, overwrite it only on the first read.
        # Otherwise, two processes with different triggers would overwrite each other forever.
        return (is_new or is_same) and (has_moved or self.next != stored)

    def fire_times(self, now: datetime) -> tuple[list[datetime], datetime]:
        """Return the list of due fire times, computed as in APScheduler, and the next fire time."""
        times, at = [], self.next
        while at <= min(now, self.until or NEVER):
            times.append(at)
            at = self.after(at, now)
        if self.job.coalesce:
            del times[:-1]
        return [self.local(each) for each in times], at

    def advance(self, following: datetime, last: str | None) -> None:
        """Move the job's next fire time forward after its due runs have been handled."""
        self.next, self._last = following, last

    def state(self, following: datetime, last: str | None, running: list[str]) -> State | None:
        """Return the scheduler state to store for a recurring job, or None for a one-off job."""
        if not self.recurs:
            return None
        return {
            "trigger": self.description,
            "next": None if following == NEVER else following.isoformat(),
            "last": last,
            "running": running,
            "written": datetime.now(UTC).timestamp(),
        }

    def after(self, previous: datetime | None, now: datetime) -> datetime:
        """Return the trigger's next fire time after `previous`. If `previous` is None, return the
        trigger's first fire time.
        """
        if previous is None:
            return self._ask(None, now)
        if (at := self._ask(previous, max(previous, now))) > previous:
            return at
        raise InvalidRequest(
            f"cannot compute the job's next fire time, because trigger {self.trigger} returns no "
            f"time later than {previous}"
        )

    def _ask(self, previous: datetime | None, now: datetime) -> datetime:
        given = previous and self.local(previous), self.local(now)
        at: datetime | None = self.trigger.get_next_fire_time(*given)
        return NEVER if at is None else at.astimezone(UTC)

    def local(self, at: datetime) -> datetime:
        """Convert a time to the trigger's time zone."""
        return at.astimezone(self._zone)


def _parse(text: str | None) -> datetime:
    return NEVER if text is None else datetime.fromisoformat(text)
