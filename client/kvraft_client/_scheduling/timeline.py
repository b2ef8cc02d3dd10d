"""The fire times of one APScheduler job, derived from its record. Nothing here does I/O.

The state of a recurring job is what a persistent job store would keep:

    trigger   the description of the trigger; empty once the job was removed
    next      the next fire time, with its jitter; null if the trigger has ended
    last      the last run when `next` was computed
    running   the fire times of the runs that may still be in progress
    written   the time of this state by its writer's clock

All comparisons use UTC, because Python compares times of one zone by their wall clock.
"""

from copy import copy
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta, tzinfo
from typing import Any

from apscheduler.triggers.cron import CronTrigger

from kvraft_client._scheduling.batch import Batch
from kvraft_client._scheduling.identity import describe, has_id, name_of, recurs
from kvraft_client.errors import InvalidRequest
from kvraft_client.schedules import CLOCKS_S, Record, State

NEVER = datetime.max.replace(tzinfo=UTC)
LONG_AGO = datetime.min.replace(tzinfo=UTC)
REREAD = timedelta(hours=1)
"""How often the record of a job is read while the job is not due: an operator may repair it."""


@dataclass(eq=False, slots=True)
class Timeline:
    """One job with one trigger, from the moment at which this process learned of them."""

    key: tuple[str, str]
    """The alias of the job store, and the job's ID."""
    job: Any
    since: datetime
    """When this process learned of the job."""
    local_next: datetime | None
    """The next fire time according to this process's scheduler; None if the trigger has ended."""
    requested: datetime | None
    """A fire time that the program has set, as by `resume_job` or `next_run_time=`, until it is
    in the store."""
    submitted: datetime = LONG_AGO
    """The latest fire time that this process's scheduler has submitted."""
    until: datetime | None = None
    """Set once the scheduler no longer has the job in this form: later fire times are dropped."""
    is_removed: bool = False
    """Whether the program has removed the job."""
    batches: dict[str, Batch] = field(default_factory=dict)
    """The recent runs of this process, by the time of their claim."""
    retry_at: datetime = LONG_AGO
    read_at: datetime | None = None
    name: str = field(init=False)
    trigger: Any = field(init=False)
    description: str = field(init=False)
    next: datetime = field(init=False)
    """The next fire time that the processes agree on."""
    _zone: tzinfo | None = None
    _last: str | None = None
    """The last run when `next` was computed."""

    def __post_init__(self) -> None:
        self.name, self.trigger = name_of(self.job), self.job.trigger
        self.description = describe(self.trigger)
        first = self.local_next
        self.next = NEVER if first is None else first.astimezone(UTC)
        self._zone = getattr(self.trigger, "timezone", UTC if first is None else first.tzinfo)

    @property
    def recurs(self) -> bool:
        """Whether the job can run more than once."""
        return recurs(self.trigger)

    @property
    def is_over(self) -> bool:
        """Whether no fire time is left."""
        return self.next == NEVER or (self.until is not None and self.next > self.until)

    @property
    def is_private(self) -> bool:
        """Whether the job runs once and has no ID: it is a new job, even if it equals another."""
        return not self.recurs and not has_id(self.job)

    @property
    def is_empty(self) -> bool:
        """Whether the timeline has ended without a fire time."""
        return self.until == LONG_AGO

    @property
    def wake_at(self) -> datetime:
        """When the job's record is needed next."""
        if self.read_at is None or self.is_over:
            return self.retry_at
        return max(min(self.next, self.read_at + REREAD), self.retry_at)

    def follow(self, record: Record, now: datetime) -> bool:
        """Take the next fire time from the record. Return whether the state must be written."""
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
            self._last = last_text  # a changed trigger counts from now
        # The last run moves without the state if release 0.3.0 or a process with another trigger
        # has run the job, or if an operator has deleted it.
        has_moved, self._last = self._last != last_text, last_text
        if has_moved or (last is not None and last >= self.next):
            self.next = self.after(last, now)
        if self.requested is not None:
            # Every process may make the same request, so only the first run is brought forward.
            self.next = self.requested if last is None else max(self.next, self.requested)
        # Two triggers that run side by side do not overwrite each other's state all the time.
        return (is_new or is_same) and (has_moved or self.next != stored)

    def fire_times(self, now: datetime) -> tuple[list[datetime], datetime]:
        """Return the fire times that are due, as APScheduler computes them, and the next one."""
        times, at = [], self.next
        while at <= min(now, self.until or NEVER):
            times.append(at)
            at = self.after(at, now)
        if self.job.coalesce:
            del times[:-1]
        return [self.local(each) for each in times], at

    def advance(self, following: datetime, last: str | None) -> None:
        """Note that the fire times before `following` were handled."""
        self.next, self._last = following, last

    def state(self, following: datetime, last: str | None, running: list[str]) -> State | None:
        """Return the state to store, or None if the job needs none."""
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
        """Return the trigger's fire time after `previous`, or its first one."""
        if previous is None:
            return self._ask(None, now)
        # Before 3.11.2, a cron trigger returns an earlier time in the hour repeated in autumn.
        for start in previous, previous + timedelta(hours=1):
            if (at := self._ask(start, max(start, now))) > previous:
                return at
        raise InvalidRequest(f"{self.trigger} does not advance beyond {previous}")

    def _ask(self, previous: datetime | None, now: datetime) -> datetime:
        given = previous and self.local(previous), self.local(now)
        at: datetime | None = self.trigger.get_next_fire_time(*given)
        if at is not None and isinstance(self.trigger, CronTrigger) and self.trigger.jitter:
            # Adding the jitter moves a time from the second pass of the repeated hour to the first.
            plain = copy(self.trigger)
            plain.jitter = None
            slot = plain.get_next_fire_time(*given)
            is_new = previous is None or slot.timestamp() > previous.timestamp()
            at = at.replace(fold=slot.fold) if is_new else slot  # new jitter makes no new run
        return NEVER if at is None else at.astimezone(UTC)

    def local(self, at: datetime) -> datetime:
        """Return a time in the trigger's time zone."""
        return at.astimezone(self._zone)


def _parse(text: str | None) -> datetime:
    return NEVER if text is None else datetime.fromisoformat(text)
