"""A client of etcd's Watch service, which checks that its watches have no gap and no duplicate."""

import asyncio
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from kvraft.core.format.etcd_commands import EtcdRange
from kvraft.etcd import mvcc_pb2
from kvraft.etcd.watch_pb2 import WatchCreateRequest, WatchRequest, WatchResponse
from kvraft_sim.clients.etcd.calls import EtcdClient, Failed, Route, received
from kvraft_sim.clients.etcd.checks import EtcdChecks
from kvraft_sim.clients.etcd.messages import in_one_line, key_value
from kvraft_sim.cluster.rpc import SimulatedCall
from kvraft_sim.model.etcd import selects

ALL_WATCHES: Final = -1
"""The watch ID of a progress report for the whole stream."""
RECONNECT_S: Final = (0.02, 0.6)
"""Range of pauses before a client opens its next stream, in seconds."""


@dataclass(slots=True, eq=False)
class Watch:
    """One watch, which outlives its streams."""

    request: WatchCreateRequest
    """The request that creates or resumes the watch. Its `start_revision` is the next revision to
    deliver, or 0 until a node has chosen the start revision.
    """
    fragments: list[mvcc_pb2.Event] = field(default_factory=list)


class WatchClient:
    """Keeps its watches on one stream. Like etcd's Go client, it resumes each watch on a new stream
    after the last event or progress report.
    """

    def __init__(self, client: EtcdClient, checks: EtcdChecks) -> None:
        self._client, self._model = client, checks.model
        self._checks, self._count = checks, checks.count
        self.watches: list[Watch] = []
        self._stream: SimulatedCall | None = None
        self._creating: deque[Watch] = deque()
        self._created: dict[int, Watch] = {}

    def create(self, request: WatchCreateRequest) -> None:
        self.watches.append(watch := Watch(request))
        self._send_creation(watch)

    def cancel_oldest(self) -> None:
        """Cancel a watch. Its events are checked until the node confirms the cancellation."""
        if self._created:
            self._send(WatchRequest(cancel_request={"watch_id": min(self._created)}))

    def request_progress(self) -> None:
        self._send(WatchRequest(progress_request={}))

    def reconnect(self) -> None:
        if self._stream is not None:
            self._stream.cancel()

    def missing(self) -> list[str]:
        """Describe each watch that is not yet created, or has not yet received all of its
        events.
        """
        return [
            in_one_line(watch.request)
            for watch in self.watches
            if watch not in self._created.values()
            or any(True for _ in self._owed(watch.request, self._model.revision))
        ]

    async def run(self, node: str | None = None) -> None:
        """Follow the watches on the given node, or on random nodes."""
        client = self._client
        while True:
            route = client.route() if node is None else Route(node)
            self._stream = stream = client.open("Watch/Watch", route)
            for watch in self.watches:
                watch.fragments.clear()
                self._send_creation(watch)
            while isinstance(response := await received(stream), WatchResponse):
                self._on_response(response)
            assert isinstance(response, Failed), "a node never ends a watch stream without an error"
            self._checks.check_temporary("a watch stream", response)
            self._stream, self._creating, self._created = None, deque(), {}
            await asyncio.sleep(client.rng.spread(*RECONNECT_S))

    def _send(self, request: WatchRequest) -> None:
        if self._stream is not None and not self._stream.is_over:
            self._stream.send(request)

    def _send_creation(self, watch: Watch) -> None:
        if self._stream is not None:
            self._creating.append(watch)
            self._send(WatchRequest(create_request=watch.request))

    # -- Responses

    def _on_response(self, response: WatchResponse) -> None:
        watch, revision = self._created.get(response.watch_id), response.header.revision
        if revision > self._model.revision:
            self._report("watch-ahead", watch, response)
        elif response.created:
            self._on_created(self._creating.popleft(), response)
        elif response.watch_id == ALL_WATCHES:
            for each in self._created.values():
                self._on_progress(each, response)
        elif watch is None:
            if not response.canceled:  # a node also confirms the cancellation of a compacted watch
                self._report("watch-unknown", watch, response)
        elif response.canceled:
            self._on_cancelled(watch, response)
        elif not response.events:
            self._on_progress(watch, response)
        else:
            watch.fragments += response.events
            if response.fragment:
                self._count("etcd_watch_fragments")
            else:
                events, watch.fragments = watch.fragments, []
                self._deliver(watch, events, events[-1].kv.mod_revision, response)

    def _on_created(self, watch: Watch, response: WatchResponse) -> None:
        if response.canceled or response.watch_id in self._created:
            self._report("watch-refused", watch, response)
        self._created[response.watch_id] = watch
        watch.request.start_revision = watch.request.start_revision or response.header.revision + 1

    def _on_cancelled(self, watch: Watch, response: WatchResponse) -> None:
        del self._created[response.watch_id]
        self.watches.remove(watch)
        if response.compact_revision:
            self._count("etcd_watches_compacted")
            oldest = max(self._model.floor, self._model.compacted + 1)
            if not watch.request.start_revision < response.compact_revision <= oldest:
                self._report("history-lost", watch, response)
        elif response.cancel_reason:
            self._report("watch-refused", watch, response)

    def _on_progress(self, watch: Watch, response: WatchResponse) -> None:
        self._count("etcd_watch_progress")
        if response.header.revision + 1 < watch.request.start_revision:
            self._report("watch-repeat", watch, response)  # a resumed watch would go back
        self._deliver(watch, (), response.header.revision, response)

    def _deliver(
        self, watch: Watch, events: Sequence[mvcc_pb2.Event], through: int, response: WatchResponse
    ) -> None:
        """Check that `events` are exactly the watch's next events up to a revision."""
        expected = list(self._owed(watch.request, through))
        if list(events) != expected:
            got, owed = _places(events), _places(expected)
            is_repeated = len(set(got)) < len(got) or any(
                revision < watch.request.start_revision for revision, _ in got
            )
            kind = "watch-repeat" if is_repeated else "wrong-event" if got == owed else "watch-gap"
            self._report(kind, watch, f"{response}; the model has {expected}")
        elif response.header.revision < through:
            self._report("wrong-header", watch, response)
        watch.request.start_revision = through + 1
        self._count("etcd_watch_events", len(events))

    def _owed(self, request: WatchCreateRequest, through: int) -> Iterator[mvcc_pb2.Event]:
        span, filters = EtcdRange(request.key, request.range_end), request.filters
        for change in self._model.after(request.start_revision - 1):
            if change.revision > through:
                return
            for key, record, before, _ in change.events:
                unwanted = request.NODELETE if record is None else request.NOPUT
                if selects(span, key) and unwanted not in filters:
                    yield mvcc_pb2.Event(
                        type="DELETE" if record is None else "PUT",
                        kv=key_value(key, record or (b"", 0, change.revision, 0, 0)),
                        prev_kv=key_value(key, before) if before and request.prev_kv else None,
                    )

    def _report(self, kind: str, watch: Watch | None, response: object) -> None:
        detail = f"{self._client.name}: the watch {watch and watch.request} got {response}"
        self._checks.report(kind, in_one_line(detail))


def _places(events: Sequence[mvcc_pb2.Event]) -> list[tuple[int, bytes]]:
    return [(event.kv.mod_revision, event.kv.key) for event in events]
