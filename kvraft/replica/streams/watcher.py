"""One watch, which packs its events into messages.

A watch never skips an event. If it falls behind the event buffer, it reads from the store's
history. If those events are already compacted, it fails with the first revision that it missed.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import takewhile
from math import inf
from typing import NamedTuple, Protocol

from kvraft.core.format.commands import Reason
from kvraft.core.tables.large_events import LargeEvents
from kvraft.core.view import StoreView
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.streams.topics import (
    EVENT_OVERHEAD_BYTES,
    Change,
    Chunk,
    LargeChunk,
    Tail,
    Topic,
)
from kvraft.replica.streams.watch_buffers import Buffers
from kvraft.replica.streams.watch_pages import Page, Pages

CLOSED = "CLOSED"
"""Metric label for a watch whose client cancelled it or disconnected."""

OnNews = Callable[[], bool | None]
"""Wakes a watch's handler. It returns True if the handler was already awake for another watch."""


class Message(NamedTuple):
    """One message on a watch stream."""

    changes: list[Change]
    """The events, in order. A large revision may be split across several messages. Only the last of
    them advances `revision`, so a client that reconnects receives the whole revision again.
    """
    revision: int
    """Revision up to which all events have been sent."""
    needs_header: bool
    """Whether the message needs a response header: true for first and progress messages."""
    rest: Iterator[Change] | None = None
    """The further events of a large revision, for a watch with `whole_revisions`. `changes` then
    has only that revision's first events. The iterator can raise `EventsDroppedError`.
    """
    size: int = 0
    """The size of `changes` in bytes."""


@dataclass(frozen=True, slots=True)
class WatchEnd:
    """Why a watch was closed, and the first revision that was not sent completely."""

    reason: Reason
    message: str
    resume_revision: int
    oldest_revision: int | None = None
    """The oldest revision from which a watch can start, if the requested one was compacted."""


class _Rights(Protocol):
    def check(self, watcher: Watcher) -> None: ...


class _Hub(Protocol):
    """The members of `WatchHub` that a watch uses."""

    limits: ReplicaLimits
    store: StoreView
    buffers: Buffers
    pages: Pages[Topic, Chunk]
    ends: Counter[str]
    now: Callable[[], float]

    @property
    def rights(self) -> _Rights: ...

    def on_abandoned(self, watcher: Watcher) -> None: ...

    def on_closed(self, watcher: Watcher) -> None: ...

    def on_buffer_read(self, topic: Topic) -> None: ...

    def on_fallen_behind(self, watcher: Watcher) -> None: ...

    def on_caught_up(self, watcher: Watcher) -> None: ...


class Watcher:
    """One watch. Its handler fetches messages with `take`, and is called back when more arrive."""

    __slots__ = (
        "_greeted",
        "_hub",
        "_is_progress_due",
        "_on_news",
        "_part",
        "_rest",
        "_size",
        "_waiting",
        "connection",
        "deadline",
        "ended",
        "is_due",
        "next_chunk",
        "position",
        "progress_s",
        "sent_at",
        "sent_revision",
        "topic",
    )

    def __init__(
        self,
        hub: _Hub,
        topic: Topic,
        position: int,
        progress_s: float,
        on_news: OnNews,
    ) -> None:
        """Create a watch that sends the events after revision `position`.

        After `take` has returned None, `on_news` is called as soon as new events are available.
        """
        self._hub = hub
        self._on_news = on_news
        self.topic = topic
        self.position = position
        self.progress_s = progress_s
        """Interval between progress notifications; infinite if the client wants none."""
        self.deadline = inf
        """Time at which the node next checks whether to send a progress notification."""
        self.sent_revision = position
        """The revision that the watch's last message reported to the client."""
        self.sent_at = hub.now()
        self.next_chunk = -1
        """The watch's read position in the event buffer; -1 while it reads the store's history."""
        self.is_due = True
        self.ended: WatchEnd | None = None
        self._part = 0  # number of events already sent from a revision that is split up
        self._rest: Iterator[Change] | None = None  # for the message that is being packed
        self._size = 0  # of the message that is being packed
        self.connection = ""
        self._greeted = False  # whether the watch's initial, empty message has been sent
        self._is_progress_due = False  # whether the next message is a progress notification
        self._waiting = False  # whether the stream's handler is waiting for new events

    @property
    def is_behind(self) -> bool:
        """Whether the watch is reading past events. The caller must then poll with `take`."""
        return self.next_chunk < 0 and self.ended is None

    @property
    def is_idle(self) -> bool:
        """Whether the watch has read all buffered events."""
        return self.next_chunk == self.topic.end

    def take(self) -> Message | None:
        """Return the watch's next message, or None if no message is ready. Never blocks."""
        self._hub.rights.check(self)
        self._hub.buffers.match(self.topic)
        if self.ended is not None:
            return None
        if not self._greeted:
            self._greeted = self._is_progress_due = True
            return self._message([])
        changes: list[Change] = []
        if self.is_due or self._is_progress_due:
            changes = self._from_history() if self.next_chunk < 0 else self._from_buffer()
        if changes or (self._is_progress_due and self.next_chunk >= 0):
            return self._message(changes)
        self._waiting = not self.is_behind
        return None

    def take_tail(self, most_bytes: int) -> Tail | None:
        """Take all new events and wait for more, as `take` and `wait_if_idle` would, but without
        any work per event. Return None, and take nothing, unless the watch has only a few whole
        revisions to send.
        """
        hub, topic = self._hub, self.topic
        hub.rights.check(self)
        hub.buffers.match(topic)
        if (
            self.next_chunk < 0
            or self.ended
            or self._is_progress_due
            or self._part
            or not self.is_due
        ):
            return None
        tail = topic.tail(self.next_chunk, most_bytes)
        if tail is None or tail.chunks[0].revision <= self.position:
            return None
        self.next_chunk += len(tail.chunks)
        self.position = self.sent_revision = tail.chunks[-1].revision
        self.sent_at, self.is_due, self._waiting = hub.now(), False, True
        hub.on_buffer_read(topic)
        return tail

    def take_through(self, revision: int) -> Message | None:
        """Return the next buffered events up to `revision`, without waiting for the hub's next
        round of deliveries. Return None if none are left, or if the watch is behind or closed.

        The hub must have been fed `revision`. Later events stay in the buffer for `take`.
        """
        self._hub.rights.check(self)
        self._hub.buffers.match(self.topic)
        if self.next_chunk < 0 or self.ended is not None:
            return None
        chunks = self.topic.chunks_from(self.next_chunk)
        changes, _ = self._pack(takewhile(lambda chunk: chunk.revision <= revision, chunks))
        self._skip_sent()
        return self._packed(changes, needs_header=False) if changes else None

    def wait_if_idle(self) -> bool:
        """Return whether `take` would return None. If so, `on_news` is called as after `take`."""
        self._waiting = self.is_idle and not self._is_progress_due and self.ended is None
        return self._waiting

    def wake(self) -> bool:
        """Call `on_news` if the handler waits for it. Return whether that has woken a task."""
        if not self._waiting:
            return False
        self._waiting = False
        return not self._on_news()

    def request_progress(self) -> None:
        """Send a progress notification as the watch's next message."""
        self._is_progress_due = True

    def fall_behind(self, revision: int) -> None:
        """Make a slow watch read from the store's history, starting after `revision`."""
        self.position = max(self.position, revision)
        self.next_chunk, self.is_due = -1, True
        self._hub.on_fallen_behind(self)

    def end(
        self,
        reason: Reason,
        text: str,
        oldest_revision: int | None = None,
        *,
        counted_as: str | None = None,
    ) -> None:
        """Close the watch, and record the revision from which the client can resume."""
        if self.ended is None:
            self._hub.ends[counted_as or reason.value] += 1
            self._hub.buffers.match(self.topic)
            if self.is_idle:
                self.position = max(self.position, self._hub.store.revision)
            self.ended = WatchEnd(reason, text, self.position + 1, oldest_revision)
            self._hub.on_closed(self)
            self.wake()

    def close(self) -> None:
        self.end(Reason.SHUTTING_DOWN, "the watch was closed", counted_as=CLOSED)

    def close_soon(self) -> None:
        """Close the watch later, so that closing many watches does not block the event loop."""
        self._hub.on_abandoned(self)

    def _message(self, changes: list[Change]) -> Message:
        needs_header, self._is_progress_due = self._is_progress_due, False
        self.sent_revision, self.sent_at = self.position, self._hub.now()
        return self._packed(changes, needs_header=needs_header)

    def _packed(self, changes: list[Change], *, needs_header: bool) -> Message:
        rest, self._rest = self._rest, None
        return Message(changes, self.position, needs_header, rest, self._size if changes else 0)

    def _from_buffer(self) -> list[Change]:
        changes, is_all = self._pack(self.topic.chunks_from(self.next_chunk))
        self._skip_sent()
        if is_all:
            self.position = max(self.position, self._hub.store.revision)
            self.is_due = False
        return changes

    def _skip_sent(self) -> None:
        for chunk in self.topic.chunks_from(self.next_chunk):
            if chunk.revision > self.position:
                break
            self.next_chunk += 1
            if self.is_idle:
                self._hub.on_buffer_read(self.topic)

    def _from_history(self) -> list[Change]:
        hub, store = self._hub, self._hub.store
        changes: list[Change] = []
        if self.position < store.history.compacted_revision:
            oldest = store.history.compacted_revision + 1
            text = f"watch at revision {self.position} fell behind: history now starts at {oldest}"
            self.end(Reason.COMPACTED, text, oldest)
            return changes
        if self.position < store.revision:
            known = hub.pages.find(self.topic, self.position)
            page = known or self._read_page(store)
            changes, is_all = self._pack(page.items)
            if known is None and page.items and (self.topic.members > 1 or not is_all):
                hub.pages.add(self.topic, page)
            if not is_all:
                return changes
            self.position = page.through
        if self.position >= store.revision:
            hub.on_caught_up(self)
        return changes

    def _read_page(self, store: StoreView) -> Page[Chunk]:
        """Read the past events for this watch's next message, with a bounded amount of work."""
        spec, limits, (_, start, end) = self.topic.spec, self._hub.limits, self.topic.keys
        revisions, through = store.scan_history(start, end, self.position)
        chunks: list[Chunk] = []
        size = seen = 0
        for count, revision in enumerate(revisions, 1):
            number, _, events, user, unix_ms = revision
            chunk: Chunk
            if isinstance(events, LargeEvents):
                chunk = LargeChunk(revision, spec.wanted(events))
            else:
                changes = [Change(number, it, user, unix_ms) for it in events if spec.wants(it)]
                chunk = Chunk.of(number, changes, previous=spec.previous)
            if chunk.count:
                if chunks and size + chunk.size > limits.watch_message_bytes:
                    through = number - 1
                    break
                chunks.append(chunk)
                # A page keeps a large revision's events in memory after the history has lost them.
                size += max(chunk.size, chunk.count * EVENT_OVERHEAD_BYTES)
            seen += len(events)
            is_full = size >= limits.watch_message_bytes or seen >= limits.watch_slice_events
            if is_full or count == limits.watch_slice_revisions:
                through = number
                break
        return Page(self.position, through, chunks, size)

    def _pack(self, chunks: Iterable[Chunk]) -> tuple[list[Change], bool]:
        """Return the events that fit into one watch message, and whether all events fit."""
        limit = self._hub.limits.watch_message_bytes
        picked: list[Change] = []
        size = 0
        for chunk in chunks:
            if chunk.revision <= self.position:
                continue  # these events precede the watch's start revision
            size += chunk.size
            if size > limit or not chunk.changes:
                if picked:
                    return picked, False
                part = self._next_part(chunk, limit)
                if self._part:
                    return part, False
                picked, size = part, limit  # nothing may follow in this message
            else:
                picked += chunk.changes
                self._size = size
            self.position = chunk.revision
        return picked, True

    def _next_part(self, chunk: Chunk, limit: int) -> list[Change]:
        if self.topic.spec.whole_revisions:
            self._size = chunk.size
            if chunk.changes:
                return list(chunk.changes)
            self._rest = chunk.starting_at(0)
            return [next(self._rest)]
        part: list[Change] = []
        size = 0
        for change in chunk.starting_at(self._part):
            size += change.size(previous=self.topic.spec.previous)
            if part and size > limit:
                break
            part.append(change)
            self._size = size
        self._part = (self._part + len(part)) % chunk.count
        return part
