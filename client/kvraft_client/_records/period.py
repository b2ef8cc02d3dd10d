"""Periods of the history.

A period is always a range of consecutive revisions, although leaders' clocks can differ. It begins
after the newest change that precedes `since`, and ends with the newest change that does not follow
`until`.
"""

from datetime import datetime

from kvraft_client._results.events import Event, History
from kvraft_client._text.moments import Moment, moment_text
from kvraft_client.errors import Compacted, InvalidRequest

FIRST_CHANGE = 2
"""The revision of a store's first change. Revision 1 is the empty store."""


def check_period(since: Moment | None, until: Moment | None) -> None:
    """Refuse a period that ends before it begins."""
    if isinstance(since, int) and isinstance(until, int):
        is_reversed = since > until
    else:
        is_reversed = isinstance(since, datetime) and isinstance(until, datetime) and since > until
    if is_reversed:
        assert since is not None
        assert until is not None
        raise InvalidRequest(
            f"the period begins at {moment_text(since)}, after its end at {moment_text(until)}: "
            "exchange the two moments"
        )


def precedes(event: Event, since: Moment) -> bool:
    """Return whether a change is older than a moment. One without a time precedes all times."""
    if isinstance(since, int):
        return event.revision < since
    return event.time is None or event.time < since


def follows(event: Event, until: Moment) -> bool:
    """Return whether a change is newer than a moment."""
    if isinstance(until, int):
        return event.revision > until
    return event.time is not None and event.time > until


def reaches(oldest_revision: int, oldest_time: datetime | None, since: Moment | None) -> bool:
    """Return whether a store's history has all changes since a moment, or all changes for None."""
    if oldest_revision <= FIRST_CHANGE:
        return True
    if isinstance(since, int):
        return oldest_revision <= since
    return since is not None and oldest_time is not None and oldest_time < since


def too_short(history: History, advice: str) -> Compacted:
    """Return the error for a history that does not reach back far enough."""
    time = "" if history.oldest_time is None else f" ({moment_text(history.oldest_time)})"
    error = Compacted(
        "the history does not reach back far enough, because the store has dropped the changes "
        f"before revision {history.oldest_revision}{time}: {advice}"
    )
    error.oldest_revision = history.oldest_revision
    return error
