"""BacklogService: the lists of unfinished runs and dead letters."""

from collections.abc import Callable, Iterator
from typing import Any, Final

from kvraft.api.common.context import RequestContext
from kvraft.api.common.requests import page_limit
from kvraft.api.execution.calls import Calls
from kvraft.api.native.backlog_index import BacklogIndex, error_key, run_at
from kvraft.api.native.key_sets import KeySet
from kvraft.api.native.keys import fill_entry
from kvraft.core.view import StoreView
from kvraft.v1 import backlog_pb2

PAGE_MAX: Final = 200
STATES: Final = {
    "running": backlog_pb2.RUN_STATE_RUNNING,
    "failed": backlog_pb2.RUN_STATE_FAILED,
    "crashed": backlog_pb2.RUN_STATE_CRASHED,
}

Request = backlog_pb2.ListRunsRequest | backlog_pb2.ListDeadLettersRequest


class BacklogService:
    def __init__(self, calls: Calls, index: BacklogIndex) -> None:
        self.calls, self._gateway, self._index = calls, calls.gateway, index

    async def ListRuns(
        self, request: backlog_pb2.ListRunsRequest, context: RequestContext
    ) -> backlog_pb2.ListRunsResponse:
        """Return one page of the failed and crashed runs, and on request of those in progress."""
        response = backlog_pb2.ListRunsResponse(includes_running=request.include_running)
        indexed = self._index.unfinished if request.include_running else self._index.runs
        return await self._list(request, context, indexed, _add_run, response)

    async def ListDeadLetters(
        self, request: backlog_pb2.ListDeadLettersRequest, context: RequestContext
    ) -> backlog_pb2.ListDeadLettersResponse:
        """Return one page of the dead letters of all queues."""
        response = backlog_pb2.ListDeadLettersResponse()
        return await self._list(request, context, self._index.letters, _add_letter, response)

    async def _list[Response: (backlog_pb2.ListRunsResponse, backlog_pb2.ListDeadLettersResponse)](
        self,
        request: Request,
        context: RequestContext,
        indexed: Any,
        add: Callable[[Response, StoreView, bytes, KeySet], int],
        response: Response,
    ) -> Response:
        """Return one page of the keys in `indexed`. `add` appends a key's item to the response if
        the key still exists, and returns the item's size.
        """
        wanted = KeySet(request.ranges, self.calls.requests)
        limit = page_limit(request.limit, PAGE_MAX)
        first = request.after + b"\0" if request.HasField("after") else b""

        def keys() -> Iterator[bytes]:
            for start, end in wanted.spans(first):
                yield from indexed.irange(start, end, inclusive=(True, False))

        def fill(store: StoreView) -> Response:
            self._gateway.fill_header(response.header, store.revision)
            size, last = 0, b""
            for number, key in enumerate(keys()):
                if number == limit or size >= self.calls.requests.page_bytes:
                    response.next = last
                    break
                size, last = size + add(response, store, key, wanted), key
            return response

        # After the first read barrier, the node has every record that was written before the call.
        await self.calls.view(context, lambda _store: None, requirement=wanted.requirement)
        await self._index.catch_up()
        return await self.calls.view(context, fill, requirement=wanted.requirement)


def _add_run(
    response: backlog_pb2.ListRunsResponse, store: StoreView, key: bytes, _wanted: KeySet
) -> int:
    entry, run = store.keys.entry(key), run_at(store, key)
    if entry is None or run is None or (run.state == "running" and not response.includes_running):
        return 0
    added = response.runs.add(state=STATES[run.state])
    fill_entry(added.entry, entry)
    if run.fence is not None:
        added.fence.lock, added.fence.token = run.fence.lock, run.fence.token
    return len(entry.value)


def _add_letter(
    response: backlog_pb2.ListDeadLettersResponse, store: StoreView, key: bytes, wanted: KeySet
) -> int:
    entry, error = store.keys.entry(key), store.keys.entry(error_key(key) or b"")
    if entry is None or error is None or error.key not in wanted:
        return 0
    added = response.letters.add()
    fill_entry(added.entry, entry)
    fill_entry(added.error, error)
    return len(entry.value) + len(error.value)
