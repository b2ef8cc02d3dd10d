"""Names for APScheduler jobs and triggers that are the same in every process."""

import re
from datetime import UTC, datetime
from typing import Any

from apscheduler.triggers.combining import BaseCombiningTrigger
from apscheduler.triggers.cron import CronTrigger
from apscheduler.triggers.date import DateTrigger
from apscheduler.triggers.interval import IntervalTrigger

# APScheduler 3.10 lacks this module, and must reach the version check of the executors.
lazy from apscheduler.triggers.calendarinterval import CalendarIntervalTrigger

from kvraft_client._records.fixed_text import fixed_text
from kvraft_client._scheduling.arguments import may_vary, stable_repr
from kvraft_client.errors import InvalidRequest


def has_id(job: Any) -> bool:
    """Return whether the application chose the job's ID. Generated IDs differ between processes."""
    return not re.fullmatch("[0-9a-f]{32}", job.id)


def name_of(job: Any) -> str:
    """Return the name under which a job is recorded, which is the same in every process.

    If the application gave the job an ID, that ID is the job's name. Otherwise, the name is built
    from the job's function, arguments and trigger, converted to text. A set in the arguments has
    the same text in every process, also inside nested objects. The executor logs a warning that
    asks for an ID if it cannot find a printed set within 10,000 objects, or cannot tell how the
    set's elements are hashed. A `repr` that prints a set as a list or as joined text gets no
    warning, so give such a job an ID.

    Give an ID to a `calendarinterval` job without `start_date`. Otherwise, processes that start on
    different days treat it as different jobs. A job that cannot be named, or whose name conflicts
    with another job's, logs an error whenever it is due.

    Two jobs in one process may have the same name only in these cases:

    - They are one-off jobs with different dates, or only one of them is a one-off job.
    - Their date ranges do not overlap.
    - They have cron triggers in different time zones.

    Recurring jobs with the same name share `max_instances`, and can lose the runs that they miss
    during a restart. The executor therefore logs a warning when it gets the second job.

    Args:
        job: The APScheduler job.

    Raises:
        InvalidRequest: The job has no ID, and no stable name can be built. This happens if the
            function is a lambda or a partial, or if an argument's `repr` contains a memory address.
    """
    if has_id(job):
        return str(job.id)
    where = f"{job.func.__module__}:{getattr(job.func, '__qualname__', '<lambda>')}"
    parts = (job.args, job.kwargs) if job.args or job.kwargs else ()
    given = "".join(fixed_text(stable_repr(each), each) for each in parts)
    if "<lambda>" in where or " at 0x" in given:
        raise InvalidRequest(
            f"job {job.name!r} cannot be shared between processes, because no stable job ID can be "
            "derived from a lambda or from arguments that print as memory addresses: pass an ID "
            "with add_job(..., id=NAME)"
        )
    return f"{where} {given} {job.trigger}" if given else f"{where} {job.trigger}"


def has_unstable_name(job: Any) -> bool:
    """Return whether a job's name contains a set whose order may differ between processes."""
    return not has_id(job) and (may_vary(job.args) or may_vary(job.kwargs))


def has_dated_name(job: Any) -> bool:
    """Return whether a job's name contains a start date that may be the current day's default."""
    is_calendar = isinstance(job.trigger, CalendarIntervalTrigger)
    return is_calendar and not has_id(job) and _has_default_start(job.trigger, datetime.now(UTC))


def recurs(trigger: Any) -> bool:
    """Return whether a trigger can fire repeatedly, and therefore needs a stored next fire time."""
    return not isinstance(trigger, DateTrigger)


def can_share_record(trigger: Any, other: Any) -> bool:
    """Return whether two triggers fire at different times, so that their jobs may have the same
    name in the store.
    """
    if not recurs(trigger) or not recurs(other):
        return describe(trigger) != describe(other)
    if isinstance(trigger, CronTrigger) and str(trigger.timezone) != str(other.timezone):
        return True
    return _ends_before(trigger, other) or _ends_before(other, trigger)


def _ends_before(trigger: Any, other: Any) -> bool:
    end, start = getattr(trigger, "end_date", None), getattr(other, "start_date", None)
    return end is not None and start is not None and bool(end < start)


def is_chosen(trigger: Any, first: datetime, now: datetime) -> bool:
    """Return whether a job's first fire time was set explicitly by the application, rather than
    computed by the job's trigger.
    """
    if first.timestamp() <= now.timestamp():
        return True
    if not isinstance(trigger, CronTrigger | IntervalTrigger):
        return False
    own = trigger.get_next_fire_time(None, now.astimezone(trigger.timezone))
    return own is None or abs(first.timestamp() - own.timestamp()) > (trigger.jitter or 0)


def describe(trigger: Any, created: datetime | None = None) -> str:
    """Return a description of a trigger that stays the same across process restarts.

    A default start date is left out, because APScheduler derives it from the time at which the
    trigger was `created`. By default, the trigger counts as new.
    """
    if not recurs(trigger):
        return f"date {trigger.run_date.isoformat()}"
    if isinstance(trigger, BaseCombiningTrigger):
        parts = [describe(each, created) for each in trigger.triggers]
        return f"{type(trigger).__name__} {parts} {trigger.jitter}"
    text = f"{trigger!r} {getattr(trigger, '__dict__', '')}"
    if _has_default_start(trigger, created or datetime.now(UTC)):
        text = re.sub("start_date='[^']*'", "", text)
    return re.sub(" at 0x[0-9a-f]+", "", text)


def _has_default_start(trigger: Any, created: datetime) -> bool:
    if isinstance(trigger, IntervalTrigger):
        return bool(trigger.start_date.microsecond)
    if not isinstance(trigger, CalendarIntervalTrigger):
        return False
    # APScheduler takes the date in the trigger's time zone. A job store can still hold triggers
    # with the machine's date, which versions before 3.11.4 took.
    return any(
        trigger.start_date == created.astimezone(it).date() for it in (trigger.timezone, None)
    )
