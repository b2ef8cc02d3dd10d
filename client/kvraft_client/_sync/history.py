# Generated from _async/history.py by scripts/generate_sync_client.py: do not edit.
"""The recent changes of a key or a prefix."""
# ruff: noqa: ASYNC109 - `timeout` is the time limit of each request

from collections.abc import Generator
from contextlib import closing
from datetime import datetime, timedelta

from kvraft.v1 import kv_pb2, watch_pb2
from kvraft_client._sync.caller import Caller
from kvraft_client._results.base import set_cluster_id
from kvraft_client._wire.access_messages import time_from
from kvraft_client._wire.requests import Data, as_key, as_limit, as_prefix, as_range
from kvraft_client._wire.rpc import HISTORY
from kvraft_client.errors import InvalidRequest
lazy from kvraft_client._records.period import check_period, follows, precedes, reaches, too_short
lazy from kvraft_client._results.events import Event, History
lazy from kvraft_client._text.moments import Moment, as_moment
lazy from kvraft_client._wire.events import past_events_from
lazy from kvraft_client.access import prefix_end

DEFAULT_LIMIT = 100
_TICK = timedelta(milliseconds=1)
"""The resolution of the history's times."""


class HistoryMethods:
    """Reads of the store's history."""

    _caller: Caller

    def history(
        self,
        key: Data | None = None,
        *,
        prefix: Data | None = None,
        since: datetime | timedelta | str | None = None,
        until: datetime | timedelta | str | None = None,
        limit: int | None = None,
        timeout: float | None = None,
    ) -> History:
        """Return the recent changes of a key or a prefix, newest first, with their times and users.

        Args:
            key: The key. Pass either `key` or `prefix`.
            prefix: Return the changes of all keys with this prefix.
            since: The first moment of the period: a datetime with a time zone, an age, or a text
                such as `"2027-01-09T14:02Z"`, `"@1799503320"`, `"20m"` or `"rev:1234"`.
            until: The last moment of the period, in the same forms. The default is now.
            limit: The maximum number of changes to return. 0 returns all that the store has kept.
                The default is 0 with a period, and 100 without one.
            timeout: Time limit in seconds for each request. A long history takes several requests.

        Returns:
            The changes that the store still has. `complete` tells whether these are all.

        Raises:
            InvalidRequest: A moment has several readings, as a bare number has, or the period ends
                before it begins.
        """
        if key is not None and prefix is None:
            keys = as_range(name := as_key(key), name + b"\0")
        elif prefix is not None and key is None:
            keys = as_range(name := as_prefix(prefix), prefix_end(name))
        else:
            raise InvalidRequest("pass either a key or prefix=")
        first, last = (None if each is None else as_moment(each) for each in (since, until))
        check_period(first, last)
        if limit is None:
            limit = DEFAULT_LIMIT if first is None and last is None else 0
        request = watch_pb2.HistoryRequest(ranges=[keys], limit=as_limit("limit", limit))
        return read_period(self._caller, request, first, last, timeout)

    def _revision_at(self, keys: kv_pb2.KeyRange, moment: Moment) -> int:
        """Return a revision at which a range of keys had the state of a moment."""
        if isinstance(moment, int):
            return moment
        request = watch_pb2.HistoryRequest(ranges=[keys], max_value_bytes=0)
        later = read_period(self._caller, request, moment + _TICK, None, None)
        if not later.complete:
            raise too_short(later, "choose a later moment, or restore a backup")
        return later.events[-1].revision - 1 if later else later.revision


def history_pages(
    caller: Caller, request: watch_pb2.HistoryRequest, timeout: float | None
) -> Generator[watch_pb2.HistoryResponse]:
    """Yield the pages of a request, newest first."""
    while True:
        page = (caller.call(HISTORY, request, timeout=timeout)).result
        yield page
        if not page.HasField("next"):
            return
        request.position.CopyFrom(page.next)


def read_period(
    caller: Caller,
    request: watch_pb2.HistoryRequest,
    since: Moment | None,
    until: Moment | None,
    timeout: float | None,
) -> History:
    """Read the changes of the request's one range in a period, up to the request's `limit`."""
    most, events, revision, has_begun, more = request.limit, list[Event](), 0, False, False
    if isinstance(since, int):
        request.after_revision = since - 1
    if isinstance(until, int):
        request.position.revision = until
    elif until is not None and most > 0:
        request.limit = 0  # an unknown number of newer changes must be skipped
    with closing(history_pages(caller, request, timeout)) as pages:
        for page in pages:
            header = page.header
            revision = revision or min(
                header.revision, request.position.revision or header.revision
            )
            for event in past_events_from(page):
                if has_begun := since is not None and precedes(event, since):
                    break
                if not events and until is not None and follows(event, until):
                    revision = event.revision - 1
                else:
                    events.append(event)
            if has_begun or 0 < most <= len(events):
                more = 0 < most < len(events) or (not has_begun and page.HasField("next"))
                break
            request.limit = request.limit and most - len(events)
    oldest_time, (keys,) = time_from(page.oldest_time_ms), request.ranges
    found = History(
        tuple(events[: most or None]),
        more,
        page.oldest_revision,
        oldest_time,
        keys.start,
        keys.end if keys.HasField("end") else None,
        revision,
        complete=not more and (has_begun or reaches(page.oldest_revision, oldest_time, since)),
    )
    set_cluster_id(found, page.header.cluster_id)
    return found
