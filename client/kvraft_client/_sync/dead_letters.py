# Generated from _async/dead_letters.py by scripts/generate_sync_client.py: do not edit.
"""Lists the dead letters of all queues: the items whose processing attempts have all failed."""
# ruff: noqa: ASYNC109 - `timeout` is the time limit of each request

from collections.abc import Iterator

from kvraft.v1 import backlog_pb2
from kvraft_client._sync.caller import Caller
from kvraft_client._wire.requests import Data, as_prefix, as_range
from kvraft_client._wire.rpc import LIST_DEAD_LETTERS
lazy from kvraft_client._results.writes import DeadLetter
lazy from kvraft_client.access import prefix_end


class DeadLetterMethods:
    """Lists the dead-letter items of all queues, without needing each queue's prefix."""

    _caller: Caller

    def dead_letters(
        self, prefix: Data = "", *, timeout: float | None = None
    ) -> Iterator[DeadLetter]:
        """Yield the dead letters of every `Queue`: the items that have used all their attempts.

        Args:
            prefix: Include only the queues whose keys have this prefix.
            timeout: Time limit in seconds for each page.
        """
        start = as_prefix(prefix)
        request = backlog_pb2.ListDeadLettersRequest(ranges=[as_range(start, prefix_end(start))])
        while True:
            page = (self._caller.call(LIST_DEAD_LETTERS, request, timeout=timeout)).result
            for each in page.letters:
                key = each.entry.key.decode(errors="replace")
                queue, _, item_id, attempts = key.rsplit("/", 3)
                error = each.error.value.decode(errors="replace")
                yield DeadLetter(queue, item_id, int(attempts), each.entry.value, error)
            if not page.HasField("next"):
                return
            request.after = page.next
