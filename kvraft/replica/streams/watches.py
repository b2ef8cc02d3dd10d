"""All watches of one node.

New events wake a watch, which sends them once its client is ready. Only a busy node batches
events. Work that concerns many watches runs as the scheduler allows. `WatchHub` knows the
open watches, and leaves one job each to `Buffers`, `Deliveries`, `Progress` and `WatchRights`.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable, Sequence
from itertools import chain, islice
from math import ceil, inf

from kvraft.core.format.commands import Outcome, Reason
from kvraft.core.format.results import Refused
from kvraft.core.tables.history import Revision
from kvraft.core.view import StoreView
from kvraft.replica.access.credentials import ANONYMOUS_PERMIT, Permit, Permits, UnixClock, no_clock
from kvraft.replica.limits import LEAST_WATCHES, WATCH_BYTES, ReplicaLimits
from kvraft.replica.outcomes import Deadlines, RequestFailure
from kvraft.replica.streams.alarm import Alarm
from kvraft.replica.streams.topics import Chunk, Reader, Topic, WatchSpec
from kvraft.replica.streams.watch_buffers import AT_ONCE, Buffers
from kvraft.replica.streams.watch_pages import Pages
from kvraft.replica.streams.watcher import CLOSED, OnNews, WatchEnd, Watcher
from kvraft.scheduling.reserve import Reserve
from kvraft.scheduling.scheduler import Job, Priority, Scheduler

WATCH_ENDS = (
    CLOSED,
    Reason.COMPACTED.value,
    Reason.NO_QUORUM.value,
    Reason.SHUTTING_DOWN.value,
    Reason.UNAUTHENTICATED.value,
    Reason.PERMISSION_DENIED.value,
)
"""All reasons for which a watch can be closed."""
WAKE_S = 1e-4
"""Estimate of the time that a woken handler needs to send a message."""
FEW_WATCHES = 16
"""Up to this many watches are woken directly, which saves a loop iteration."""
BUSY_SHARE = 0.5
"""Events are batched only if the node has worked for this share of the time since it last woke its
watches.
"""
PROGRESS_STEPS = 64
"""Progress notifications are up to 1/64 of their interval late, so that watches share deadlines."""
PAGES_SHARE = 4
"""Pages of past events take at most a quarter as much memory as the buffers of new events."""


class _Sweep[R: Reader]:
    """Applies an action to queued watches, in as many loop iterations as the scheduler requires."""

    def __init__(
        self, scheduler: Scheduler, priority: Priority, action: Callable[[R], None]
    ) -> None:
        self._scheduler, self._action = scheduler, action
        self._job = Job(scheduler, priority, self._work)
        self._queue: deque[R] = deque()

    @property
    def is_running(self) -> bool:
        return bool(self._queue)

    def extend(self, watchers: Iterable[R]) -> None:
        self._queue += watchers
        if self._queue:
            self._job.wake()

    def replace(self, watchers: Iterable[R]) -> None:
        self._queue.clear()
        self.extend(watchers)

    def _work(self) -> bool:
        while self._queue:
            self._action(self._queue.popleft())
            if self._scheduler.should_yield():
                break
        return self.is_running


class Deliveries:
    """Wakes the handlers of watches. On a busy node, it lets events gather between two rounds."""

    def __init__(self, alarm: Alarm, limits: ReplicaLimits, buffers: Buffers) -> None:
        self._alarm, self._scheduler, self.limits = alarm, alarm.scheduler, limits
        self._topics, self._news = buffers.topics, buffers.news
        self.to_wake = _Sweep(alarm.scheduler, Priority.HEAVY, self._wake)
        self._flushed_at = self._longest_pause_s = self._spent_s = 0.0
        """The time of the last round of deliveries, the longest pause after it, and the scheduler's
        total of work at that time.
        """
        self._alarm_at = 0.0

    def flush_if_due(self, now: float) -> None:
        """Begin a round of deliveries once the node has time, or the longest pause is over."""
        spent_s = self._scheduler.spent_s
        pause_s = min((spent_s - self._spent_s) / BUSY_SHARE, self._longest_pause_s)
        if now < (due_at := self._flushed_at + pause_s):
            if not now < self._alarm_at <= due_at:
                self._alarm_at = due_at
                self._alarm.wake_in(due_at - now)
        elif self.to_wake.is_running:
            self._alarm.wake()
        else:
            self._flushed_at, self._spent_s = now, spent_s
            self._flush()

    def _flush(self) -> None:
        """Wake the watches that have new events, one connection after another, so that a stream
        serves all of its watches in one step.
        """
        limits = self.limits
        woken = 0
        by_connection: defaultdict[str, list[Reader]] = defaultdict(list)
        for topic in self._news:
            woken += len(topic.readers)
            for reader in topic.readers:
                by_connection[reader.connection].append(reader)
            if len(topic) > 1:
                self._topics.shrink(topic)
        self._news.clear()
        readers = chain.from_iterable(by_connection.values())
        if woken > FEW_WATCHES:
            self.to_wake.extend(readers)
        else:
            for reader in readers:
                self._wake(reader)
        self._longest_pause_s = min(limits.watch_gather_ms, woken * limits.watch_pause_ms) / 1000

    def _wake(self, watcher: Reader) -> None:
        watcher.is_due = True
        if watcher.wake():
            self._scheduler.reserve(WAKE_S)


class Progress:
    """Sends progress notifications to the idle watches that have asked for them."""

    def __init__(self, alarm: Alarm, store: StoreView, deliveries: Deliveries) -> None:
        self._now, self._store, self._to_wake = alarm.now, store, deliveries.to_wake
        self._watchers: dict[Watcher, None] = {}
        self._deadlines: Deadlines[Watcher] = Deadlines()
        self._due = _Sweep(alarm.scheduler, Priority.BULK, self._check)
        self._near_compaction = _Sweep(alarm.scheduler, Priority.BULK, self._notify_if_old)
        self._old_revision = 1  # a client that knows only an older revision is notified
        self._is_led = True

    def add(self, watcher: Watcher) -> None:
        self._watchers[watcher] = None
        self._plan(watcher, watcher.sent_at)

    def discard(self, watcher: Watcher) -> None:
        self._watchers.pop(watcher, None)
        self._deadlines.discard(watcher)

    def on_applied(self) -> None:
        history = self._store.history
        if (compacted := max(history.compacted_revision, history.floor)) > self._old_revision:
            self._old_revision = (compacted + self._store.revision) // 2
            self._near_compaction.replace(self._watchers)

    def tick(self, now: float, *, is_led: bool) -> None:
        self._is_led = is_led
        if due := self._deadlines.take_due(now):
            self._due.extend(due)

    def _notify_if_old(self, watcher: Watcher) -> None:
        """Send an idle watch a progress notification before its last revision is compacted."""
        if watcher.sent_revision < self._old_revision and watcher.is_idle:
            self._notify(watcher)

    def _check(self, watcher: Watcher) -> None:
        """Send a due progress notification, but only while the node knows a leader."""
        if watcher.ended is None:
            now = self._now()
            is_due = now >= watcher.sent_at + watcher.progress_s
            if is_due and self._is_led and watcher.is_idle:
                self._notify(watcher)
            self._plan(watcher, now if is_due else watcher.sent_at)

    def _plan(self, watcher: Watcher, since: float) -> None:
        step = watcher.progress_s / PROGRESS_STEPS
        watcher.deadline = ceil((since + watcher.progress_s) / step) * step
        self._deadlines.add(watcher)

    def _notify(self, watcher: Watcher) -> None:
        watcher.request_progress()
        self._to_wake.extend((watcher,))


class WatchRights:
    """Closes the watches whose clients may no longer read their keys."""

    def __init__(self, scheduler: Scheduler, store: StoreView, unix_ms: UnixClock) -> None:
        self._store = store
        self.permits: Permits[Watcher] = Permits(unix_ms, self._revoke)
        self._revoked: dict[Watcher, Refused] = {}
        """The watches that `revoke_all` has yet to close."""
        self._to_check = _Sweep(scheduler, Priority.BULK, self.check)
        self._to_revoke = _Sweep(scheduler, Priority.BULK, self.check)

    def discard(self, watcher: Watcher) -> None:
        self._revoked.pop(watcher, None)
        self.permits.discard(watcher)

    def review(self) -> None:
        if self.permits.review(self._store, AT_ONCE):
            self._to_check.replace(self.permits.unchecked)

    def revoke_all(self, watchers: Iterable[Watcher], refused: Refused) -> None:
        """Close the watches, because no client may use this node any more."""
        self._revoked = dict.fromkeys(watchers, refused)
        for watcher in list(islice(self._revoked, AT_ONCE)):
            self.check(watcher)
        self._to_revoke.replace(self._revoked)

    def check(self, watcher: Watcher) -> None:
        """Run a watch's deferred access check, if any, and end the watch if it is denied."""
        if watcher in self._revoked:
            self._revoke(watcher, self._revoked[watcher])
        elif watcher in self.permits.unchecked:
            self.permits.check_now(watcher, self._store)

    @staticmethod
    def _revoke(watcher: Watcher, refused: Refused) -> None:
        watcher.end(refused.reason, refused.message)


class WatchHub:
    """Opens and closes the watches of a node, and drives the parts that serve them."""

    def __init__(
        self,
        alarm: Alarm,
        limits: ReplicaLimits,
        store: StoreView,
        unix_ms: UnixClock = no_clock,
    ) -> None:
        self.limits, self.store, self.now = limits, store, alarm.now
        self._alarm = alarm
        self._scheduler = scheduler = alarm.scheduler
        self.buffers = Buffers(alarm, limits, store)
        self.rights = WatchRights(scheduler, store, unix_ms)
        self._deliveries = Deliveries(alarm, limits, self.buffers)
        self._progress = Progress(alarm, store, self._deliveries)
        self.pages: Pages[Topic, Chunk] = Pages(limits.watch_total_bytes // PAGES_SHARE)
        self.weight = 0
        """The total weight of the open watches, which `limit` bounds."""
        self._fitting, self._reserve = limits.watches, Reserve()
        self._watchers: dict[Watcher, None] = {}
        self._behind: dict[Watcher, None] = {}
        self._needing_leader: dict[Watcher, None] = {}
        self._to_close = _Sweep(scheduler, Priority.BULK, Watcher.close)
        self._to_stop = _Sweep(scheduler, Priority.HEAVY, self._end_at_shutdown)
        self._leaderless = _Sweep(scheduler, Priority.BULK, self._end_without_leader)
        self._is_led, self._led_at = True, alarm.now()
        self._stopped: str | None = None
        self.fell_behind = 0
        self.ends = Counter(dict.fromkeys(WATCH_ENDS, 0))
        """Number of closed watches, by reason."""

    def __len__(self) -> int:
        return len(self._watchers)

    @property
    def limit(self) -> int:
        """The total weight up to which new watches are admitted."""
        return min(self.limits.watches, self._fitting)

    def lag(self) -> int:
        """Return the number of revisions by which the slowest watch lags behind the store."""
        newest = self.store.revision
        readers = (each for topic in self.buffers.topics.buffering for each in topic.readers)
        lagging: list[Reader] = [*self._behind, *(each for each in readers if not each.is_idle)]
        return max((newest - each.position for each in lagging), default=0)

    def open(
        self,
        spec: WatchSpec,
        start: int | None,
        progress_ms: int | None,
        on_news: OnNews,
        permit: Permit = ANONYMOUS_PERMIT,
    ) -> Watcher | WatchEnd | RequestFailure:
        """Open a watch at revision `start`, or after the current revision if `start` is None.

        In the second case, run a read barrier first, so that the current revision is not stale.
        While access control is on, the watch ends as soon as its client may not read all its keys.
        If `progress_ms` is None, the watch gets no progress notifications.
        """
        store = self.store
        # Revision 1 is the empty store, which has no events.
        position = store.revision if start is None else max(start - 1, 1)
        denied = self._denied(spec)
        if denied is not None:
            return denied
        if position < store.history.compacted_revision:
            oldest = store.history.compacted_revision + 1
            text = f"start_revision: {start} is compacted; the oldest revision is {oldest}"
            return WatchEnd(Reason.COMPACTED, text, position + 1, oldest)
        self.buffers.known = store.revision
        topic = self.buffers.topics.join(spec)
        progress_s = inf if progress_ms is None else progress_ms / 1000
        watcher = Watcher(self, topic, position, progress_s, on_news)
        self._watchers[watcher] = self._behind[watcher] = None
        self.weight += spec.weight()
        watcher.connection = self._scheduler.origin.connection
        self._reserve.add(watcher.connection, 1)
        if position >= store.revision:
            self.on_caught_up(watcher)
        if spec.needs_leader:
            self._needing_leader[watcher] = None
        if progress_ms is not None:
            self._progress.add(watcher)
        self.rights.permits.add(watcher, permit, topic.keys, store)
        return watcher.ended or watcher

    def feed(self, revisions: Sequence[Revision]) -> None:
        """Buffer new events for the watches. Call this right after applying each log entry."""
        if not self._watchers:
            return
        buffers = self.buffers
        buffers.known = self.store.revision
        buffers.add(revisions)
        # A watch that ends now must know of the buffered events, or it would resume after them.
        self.rights.review()
        self._progress.on_applied()
        if buffers.news:
            self._deliveries.flush_if_due(self.now())

    def replaced(self) -> None:
        """Bring the watches up to date after a snapshot is installed."""
        self.buffers.replaced()
        self.rights.review()

    def tick(self, now: float, *, is_led: bool) -> None:
        """Send pending events and progress notifications. `is_led` is True if a leader is known."""
        self._is_led = is_led
        if is_led:
            self._led_at = now
        if not self._watchers:
            return
        if self.rights.permits.expires_unix_ms:
            self.rights.review()
        if not is_led and not self._leaderless.is_running and self._is_leaderless(now):
            self._leaderless.extend(self._needing_leader)
        self._progress.tick(now, is_led=is_led)
        if self.buffers.news:
            self._deliveries.flush_if_due(now)

    def fit_into(self, free_bytes: int) -> None:
        """Admit only as many watches as fit into the memory that the store does not need."""
        self._fitting = max(free_bytes // WATCH_BYTES, LEAST_WATCHES)

    def revoke_all(self, refused: Refused) -> None:
        self.rights.revoke_all(self._watchers, refused)

    def stop(self, message: str) -> None:
        """Close all watches and reject new ones, because the node is shutting down."""
        self._stopped = message
        for watcher in list(islice(self._watchers, AT_ONCE)):
            self._end_at_shutdown(watcher)
        self._to_stop.replace(self._watchers)

    # -- called by the watches

    def on_abandoned(self, watcher: Watcher) -> None:
        self._to_close.extend((watcher,))

    def on_closed(self, watcher: Watcher) -> None:
        topic = watcher.topic
        del self._watchers[watcher]
        self.weight -= topic.spec.weight()
        self._reserve.add(watcher.connection, -1)
        for group in (self._behind, self._needing_leader, topic.readers):
            group.pop(watcher, None)
        self._progress.discard(watcher)
        self.rights.discard(watcher)
        if watcher.next_chunk >= 0 and not watcher.is_idle:
            self.on_buffer_read(topic)
        self.buffers.topics.leave(topic)
        if not topic.members:
            self.buffers.news.pop(topic, None)
            self.pages.discard(topic)

    def on_buffer_read(self, topic: Topic) -> None:
        """Note that a reader needs nothing more from its group's buffer."""
        topic.unread -= 1
        if not topic.unread:
            self.buffers.topics.shrink(topic)

    def on_fallen_behind(self, watcher: Watcher) -> None:
        self.fell_behind += 1
        self._behind[watcher] = None
        self._deliveries.to_wake.extend((watcher,))

    def on_caught_up(self, watcher: Watcher) -> None:
        del self._behind[watcher]
        watcher.next_chunk = watcher.topic.end
        watcher.topic.readers[watcher] = None

    # -- internal methods

    def _denied(self, spec: WatchSpec) -> RequestFailure | None:
        if self._stopped is not None:
            return RequestFailure(Reason.SHUTTING_DOWN, Outcome.NOT_APPLIED, self._stopped)
        limit = self.limit
        beyond = self._reserve.beyond(limit, self._scheduler.origin.connection)
        if self.weight + spec.weight() > limit + beyond:
            text = (
                f"too many watches are open on this node (limit {limit}); use another node, "
                "or give this node more memory"
            )
            return RequestFailure(Reason.OVERLOAD, Outcome.NOT_APPLIED, text, retry_after_ms=1000)
        if spec.needs_leader and self._is_leaderless(self._alarm.now()):
            text, retry_ms = "this node knows no leader", self.limits.retry_ms
            return RequestFailure(
                Reason.NO_QUORUM, Outcome.NOT_APPLIED, text, retry_after_ms=retry_ms
            )
        return None

    def _is_leaderless(self, now: float) -> bool:
        return (now - self._led_at) * 1000 >= self.limits.watch_leaderless_ms

    def _end_without_leader(self, watcher: Watcher) -> None:
        if not self._is_led:
            text = f"this node has been without a leader for {self.limits.watch_leaderless_ms} ms"
            watcher.end(Reason.NO_QUORUM, text)

    def _end_at_shutdown(self, watcher: Watcher) -> None:
        assert self._stopped is not None
        watcher.end(Reason.SHUTTING_DOWN, self._stopped)
