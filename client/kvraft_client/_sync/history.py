# Generated from _async/history.py by scripts/generate_sync_client.py: do not edit.
"""The recent changes of a key."""
# ruff: noqa: ASYNC109 - `timeout` is the time limit of each request

from kvraft.v1 import watch_pb2
from kvraft_client._sync.caller import Caller
from kvraft_client._wire.access_messages import time_from
from kvraft_client._wire.requests import Data, as_key, as_limit, as_range
from kvraft_client._wire.responses import event_from
from kvraft_client._wire.rpc import HISTORY
lazy from kvraft_client._results.events import History


class HistoryMethods:
    """Reads of the store's history."""

    _caller: Caller

    def history(
        self, key: Data, *, limit: int = 100, timeout: float | None = None
    ) -> History:
        """Return a key's recent changes, newest first, with their times and users.

        Args:
            key: The key.
            limit: The maximum number of changes to return. 0 returns all that the store has kept.
            timeout: Time limit in seconds for each request. A long history takes several requests.
        """
        name, most = as_key(key), as_limit("limit", limit)
        request = watch_pb2.HistoryRequest(ranges=[as_range(name, name + b"\0")], limit=most)
        events = []
        while True:
            page = (self._caller.call(HISTORY, request, timeout=timeout)).result
            events += [event_from(each, page.header.cluster_id) for each in page.events]
            more = page.HasField("next")
            if not more or 0 < most <= len(events):
                oldest_time = time_from(page.oldest_time_ms)
                return History(tuple(events), more, page.oldest_revision, oldest_time)
            request.position.CopyFrom(page.next)
            request.limit = most and most - len(events)
