"""A watch hub; the test controls its history and clock."""

from kvraft.core.tables.access import Access
from kvraft.core.tables.history import Cause, Event, History, Revision
from kvraft.core.tables.history_search import Scan, scan
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.streams.topics import Kind, WatchSpec
from kvraft.replica.streams.watcher import Message, Watcher
from kvraft.replica.streams.watches import WatchHub
from kvraft.scheduling.scheduler import Priority
from tests.support.frameworks.scheduling import ManualLoop

SMALL = ReplicaLimits(
    watches=5,
    watch_message_bytes=1_000,
    watch_buffer_revisions=8,
    watch_slice_revisions=3,
    watch_slice_events=4,
)
ALL = WatchSpec(Kind.PREFIX, b"")


def put(key: bytes, value: bytes = b"v", before=None) -> Event:
    return Event(key, (value, 1, 1, 1, 0), before, Cause.REQUEST)


def delete(key: bytes, cause: Cause = Cause.REQUEST) -> Event:
    return Event(key, None, (b"old", 1, 1, 1, 0), cause)


class FakePast:
    """The history that the test wrote."""

    def __init__(self) -> None:
        self.access = Access()
        self.revision = 1
        self.everything: list[Revision] = []
        self.scanned: list[int] = []
        self.history = History()

    def write(self, *events: Event) -> list[Revision]:
        self.revision += 1
        self.everything.append(Revision(self.revision, 0, events))
        self.history.append(self.everything[-1])
        return self.everything[-1:] if events else []

    def replace(self, other: FakePast) -> None:
        """Show another history from now on, as after a snapshot install."""
        vars(self).update(vars(other))

    def successor(self) -> FakePast:
        """Return a copy, as a snapshot contains it."""
        newer = FakePast()
        for each in self.everything:
            newer.write(*each.events)
        newer.history.compacted_revision = self.history.compacted_revision
        return newer

    def scan_history(self, start: bytes, end: bytes | None, after: int) -> Scan:
        assert after >= self.history.compacted_revision, "the caller checks the bound"
        self.scanned.append(after)
        return scan(self.history, start, end, after, self.revision)


class WatchHubHarness:
    """A hub, its past and its doors; `seen` is what an owner who takes at each call has got."""

    def __init__(self, limits: ReplicaLimits = SMALL) -> None:
        self.time = 50.0
        self.past = FakePast()
        self.woken = 0
        self.alarms: list[float] = []
        self.called: dict[Watcher, int] = {}
        self.loop = ManualLoop()
        self.scheduler = self.loop.scheduler
        self.hub = WatchHub(self, limits, self.past)

    def now(self) -> float:
        return self.time

    def wake(self) -> None:
        self.woken += 1

    def wake_in(self, seconds: float) -> None:
        self.alarms.append(self.time + seconds)

    def open(self, spec: WatchSpec = ALL, start: int | None = None, progress_ms=10_000) -> Watcher:
        calls: list[Watcher] = []

        def on_news() -> None:
            self.called[calls[0]] = self.called.get(calls[0], 0) + 1

        opened = self.hub.open(spec, start, progress_ms, on_news)
        assert isinstance(opened, Watcher), opened
        calls.append(opened)
        return opened

    def write(self, *events: Event) -> None:
        self.hub.feed(self.past.write(*events))

    def work(self, seconds: float) -> None:
        """Let the node spend this time on other work."""

        def spend() -> None:
            self.loop.now += seconds

        self.scheduler.run(Priority.CONSENSUS, spend)
        self.time += seconds

    def tick(self, seconds: float = 0.0, *, is_led: bool = True) -> None:
        self.time += seconds
        self.hub.tick(self.now(), is_led=is_led)
        for _ in range(2):  # a progress check, and the wake that follows it
            self.loop.iterate()

    def settle(self) -> None:
        """Let enough time pass for all watches to be notified."""
        for _ in range(20):
            self.tick(0.2)


def drain(watcher: Watcher) -> list[Message]:
    found = []
    for _ in range(1_000):
        message = watcher.take()
        if message is not None:
            found.append(message)
        elif not watcher.is_behind:
            return found
    raise AssertionError("it never ends")


def keys(messages: list[Message]) -> list[bytes]:
    return [change.event.key for message in messages for change in message.changes]
