"""Simulated watch clients, and checks of the events that they receive."""

from bisect import bisect_right
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from kvraft.core.format.commands import Outcome, Reason
from kvraft.core.tables.history import Event, Revision
from kvraft.replica.outcomes import RequestFailure
from kvraft.replica.streams.topics import Change, Kind, WatchSpec
from kvraft.replica.streams.watcher import Message, WatchEnd, Watcher
from kvraft_client._policy.failures import Effect, Failure
from kvraft_client._policy.retry import Attempts
from kvraft_client._policy.watches import OUTAGE_S, WATCH_RETRY, WatchPosition
from kvraft_sim.checks.model import ModelChecks
from kvraft_sim.clients.random_operations import BANK, KEYS
from kvraft_sim.cluster.application import Bounds, Store
from kvraft_sim.cluster.client_network import Answering, Serve
from kvraft_sim.cluster.client_process import ClientProcess
from kvraft_sim.cluster.handlers import CallResult, Reply, application
from kvraft_sim.cluster.node import SimulatedNode

# -- A watch stream between a client and a node
# The client requests each message only after it has read the previous one, which simulates flow
# control for a slow reader. The stream breaks if a message is lost, or if the node no longer has
# the watch.


PROGRESS_MS = 800
"""Interval between progress notifications on a watch."""


@dataclass(frozen=True, slots=True)
class WatchRequest:
    """A request to open a watch stream."""

    client: str
    number: int
    """Sequence number of the stream, assigned by the client."""
    spec: WatchSpec
    start: int | None


Next = Message | WatchEnd | None
"""The next item of a watch stream, or None if nothing is available yet."""


class ServedWatch:
    """The server side of one watch stream."""

    def __init__(self, node: SimulatedNode, asking: WatchRequest) -> None:
        self._node = node
        self._store = application(node)
        self.number = asking.number
        self._done: Answering[CallResult[Next]] | None = None
        self._asked = 0
        self.watcher: Watcher | None = None

    def next(self, deadline: float, done: Answering[CallResult[Next]]) -> None:
        """Send the client the watch's next message, or None if no message is available before the
        deadline.
        """
        node, self._done = self._node, done
        self._asked += 1
        self.on_news()
        if self._done is not None:
            assert node.process is not None
            left = max(0.0, deadline - node.clock.read())
            node.after(node.process, left, partial(self._late, self._asked))

    def on_news(self) -> None:
        """Send the next message if the client is waiting for it."""
        watcher = self.watcher
        assert watcher is not None
        while self._done is not None:
            message = watcher.take()
            if message is not None or watcher.ended is not None:
                self._answer(message or watcher.ended)
            elif not watcher.is_behind:
                return

    def _late(self, asked: int) -> None:
        if asked == self._asked and self._done is not None:
            self._answer(None)

    def _answer(self, news: Next) -> None:
        done, self._done = self._done, None
        store = self._store
        assert done is not None
        done(Reply(news, self._node.name, store.term, store.machine.store.index))


def opening(asking: WatchRequest) -> Serve[CallResult[WatchEnd | None]]:
    """Return a request handler that opens a watch."""
    return partial(_open, asking)


def _open(
    asking: WatchRequest,
    node: SimulatedNode,
    deadline: float,
    done: Answering[CallResult[WatchEnd | None]],
) -> None:
    store = application(node)
    if asking.start is None:
        store.read_barrier(deadline, partial(_begin, asking, node, store, done))
    elif not store.machine.store.cluster_id:
        done(
            RequestFailure(
                Reason.NO_QUORUM, Outcome.NOT_APPLIED, "no member yet", retry_after_ms=100
            )
        )
    else:
        _begin(asking, node, store, done, None)


def _begin(
    asking: WatchRequest,
    node: SimulatedNode,
    store: Store,
    done: Answering[CallResult[WatchEnd | None]],
    denied: RequestFailure | None,
) -> None:
    if denied is not None:
        done(denied)
        return
    served = ServedWatch(node, asking)
    outcome = store.watches.open(asking.spec, asking.start, PROGRESS_MS, served.on_news)
    if isinstance(outcome, RequestFailure):
        done(outcome)
        return
    ended: WatchEnd | None = None
    if isinstance(outcome, WatchEnd):
        ended = outcome
    else:
        served.watcher = outcome
        before = store.served.pop(asking.client, None)
        if isinstance(before, ServedWatch) and before.watcher is not None:
            before.watcher.close()  # The client has abandoned its previous stream.
        store.served[asking.client] = served
    done(Reply(ended, node.name, store.term, store.machine.store.index))


def following(client: str, number: int) -> Serve[CallResult[Next]]:
    """Return a request handler that waits for the next message of a watch."""
    return partial(_follow, client, number)


def _follow(
    client: str,
    number: int,
    node: SimulatedNode,
    deadline: float,
    done: Callable[[CallResult[Next]], None],
) -> None:
    served = application(node).served.get(client)
    if isinstance(served, ServedWatch) and served.number == number:
        served.next(deadline, done)
    else:
        done(RequestFailure(Reason.NO_QUORUM, Outcome.NOT_APPLIED, "the stream is broken"))


# -- Checking watch events against the log
# Watches give the same guarantees as in etcd. Each response must contain exactly the next events,
# in order, without gaps or duplicates. A response must not report progress beyond an event that has
# not been delivered.


@dataclass(slots=True)
class Subscription:
    """Checks that one watch delivers exactly the events that the reference model expects, even if
    the client reconnects.
    """

    model: ModelChecks
    name: str
    spec: WatchSpec
    after: int
    """The watch must deliver all events after this revision."""
    message_bytes: int
    """Maximum size of a watch message, in bytes. If a revision's events exceed this size, they may
    be split across several messages.
    """
    events: int = 0
    _cursor: int = field(init=False)
    _wanted: list[Event] | None = None
    """The expected events of the current revision, or None if they have not been computed yet."""
    _part: int = 0
    """Number of events of the current revision that have been delivered."""

    def __post_init__(self) -> None:
        self._cursor = bisect_right(
            self.model.changes, self.after, key=lambda change: change.revision
        )

    def received(self, changes: Sequence[Change], through: int) -> None:
        """Check the events in a watch response. The response claims that all events up to revision
        `through` have now been delivered.
        """
        for change in changes:
            self._hand_out(change)
        self.events += len(changes)
        owed = self._next()
        if owed is not None and owed[0] <= through:
            self._report("watch-gap", f"says {through}, but event {owed} was not handed out")
        elif owed is not None and self._part and not self._is_large():
            self._report("watch-torn", f"revision {owed[0]} came in part")
        known = self.model.newest
        if changes and through > max(known, self.model.applied_log.revision):
            self._report("watch-ahead", f"says {through}, {known} is the newest")

    def rewind(self) -> None:
        """Go back to the first event of the current revision.

        A client that crashes discards a partially received revision, so the watch must deliver all
        of that revision's events again.
        """
        self._part = 0

    def check_end(self, through: int) -> None:
        """Check at the end of the run that the watch has delivered all events."""
        owed = self._next()
        if owed is not None or through < self.model.newest:
            self._report("watch-behind", f"stands at {through}, {owed} never came")

    def _hand_out(self, change: Change) -> None:
        owed = self._next()
        response = change.revision, change.event
        if response == owed:
            self._part += 1
            return
        if owed is None or change.revision < owed[0]:
            self._report("watch-repeat", f"{response} came, {owed} was next")
        else:
            self._report("watch-gap", f"{response} came, {owed} was next")

    def _next(self) -> tuple[int, Event] | None:
        """Return the next event that must be delivered."""
        changes = self.model.changes
        while self._cursor < len(changes):
            revision = changes[self._cursor]
            wanted = self._wanted
            if wanted is None:
                wanted = self._wanted = self._choose(revision)
            if self._part < len(wanted):
                return revision.revision, wanted[self._part]
            self._cursor, self._wanted, self._part = self._cursor + 1, None, 0
        return None

    def _choose(self, revision: Revision) -> list[Event]:
        if revision.revision <= self.after:
            return []
        spec = self.spec
        return [event for event in revision.events if spec.has(event.key) and spec.wants(event)]

    def _is_large(self) -> bool:
        revision = self.model.changes[self._cursor]
        changes = [Change(revision.revision, each) for each in self._choose(revision)]
        size = sum(each.size(previous=self.spec.previous) for each in changes)
        return size > self.message_bytes

    def _report(self, kind: str, detail: str) -> None:
        self.model.applied_log.report(kind, f"{self.name} ({self.spec}) {detail}")


# -- A watch client that mirrors `AsyncWatch` and uses the real retry policy
#
# The application saves its watch position, so a restarted client can resume the watch from there.


READ_S = 1.5
"""Seconds without a message after which a watch stream counts as broken."""
SLOW = 0.03
"""Probability that the client pauses after reading a watch message."""
SLOW_S = (0.3, 4.0)
"""Minimum and maximum pause of a slow watch client, in seconds."""


@dataclass(slots=True)
class Bookmark:
    """The part of a client's watch state that survives a crash of the client."""

    spec: WatchSpec | None = None
    subscription: Subscription | None = None
    position: WatchPosition | None = None
    resumes: int = 0
    compacted: int = 0


class ClientWatch:
    """Runs the watch of one simulated client process, and resumes the watch after failures."""

    def __init__(
        self, process: ClientProcess, model: ModelChecks, bookmark: Bookmark, bounds: Bounds
    ) -> None:
        self._process = process
        self._model = model
        self._bounds = bounds
        self._rng = process.rng
        self._bookmark = bookmark
        self._address = ""
        self._streams = 0
        self._attempts: Attempts | None = None
        # A restarted client discards any partially received revision.
        if bookmark.position is not None:
            bookmark.position = WatchPosition(bookmark.position.next_revision)
        if bookmark.subscription is not None:
            bookmark.subscription.rewind()
        self.stopped = False

    async def run(self) -> None:
        """Watch until the client process is killed."""
        while True:
            failure = await self._receive()
            if failure is None:
                self._attempts = None
                if self._rng.happens(SLOW) and not self.stopped:
                    await self._process.sleep(self._rng.between(*SLOW_S))
                continue
            self._address = ""
            self._bookmark.resumes += 1
            if failure.reason == Reason.COMPACTED:
                self._compacted()
                continue
            assert self._attempts is not None
            wait = self._process.give_up(self._attempts, failure)
            assert wait is not None, f"a watch never gives up: {failure}"
            await self._process.sleep(wait + 1e-4)

    async def _receive(self) -> Failure | None:
        if self._attempts is None:
            self._attempts = Attempts(Effect.READ, self._process.now(), OUTAGE_S, WATCH_RETRY)
        if not self._address:
            return await self._open(self._attempts)
        serve = following(self._process.name, self._streams)
        response = await self._process.ask(self._address, serve, READ_S)
        if isinstance(response, Failure):
            return response
        if isinstance(response.value, Message):
            self._take(response.value)
        elif response.value is not None:
            return _ended(response.value, self._address)
        return None

    async def _open(self, attempts: Attempts) -> Failure | None:
        bookmark = self._bookmark
        if bookmark.position is None:
            bookmark.spec, bookmark.position = self._draw(), WatchPosition(self._draw_start())
        assert bookmark.spec is not None
        address = await self._process.reach(attempts)
        if isinstance(address, Failure):
            return address
        self._streams += 1
        bookmark.position.resume()
        start = bookmark.position.next_revision
        asking = WatchRequest(self._process.name, self._streams, bookmark.spec, start)
        begun = self._model.applied_log.revision
        response = await self._process.ask(address, opening(asking), READ_S)
        if isinstance(response, Failure):
            return response
        assert isinstance(response, Reply)
        if response.value is not None:
            return _ended(response.value, address)
        if bookmark.subscription is None:
            self._begin(begun, start)
        self._address = address
        return None

    def _begin(self, begun: int, start: int | None) -> None:
        """Start checking the events of a new watch. If the watch has no start revision, checking
        starts later, at the revision in the server's first message.
        """
        spec, size = self._bookmark.spec, self._bounds.replica.watch_message_bytes
        assert spec is not None
        name = f"the watch of {self._process.name}"
        if start is not None:
            self._bookmark.subscription = Subscription(
                self._model, name, spec, max(start - 1, 1), size
            )
        self._begun = begun

    def _take(self, message: Message) -> None:
        bookmark = self._bookmark
        position = bookmark.position
        assert position is not None
        if bookmark.subscription is None:
            self._greeted(message)
        repeated = position.take(message.revision, [each.revision for each in message.changes])
        assert bookmark.subscription is not None
        assert position.through is not None
        bookmark.subscription.received(message.changes[repeated:], position.through)

    def _greeted(self, message: Message) -> None:
        """Check that a watch without a start revision starts after all earlier writes."""
        spec, size = self._bookmark.spec, self._bounds.replica.watch_message_bytes
        assert spec is not None
        if message.revision < self._begun:
            detail = f"begins at {message.revision}, {self._begun} stood before it was asked for"
            self._model.applied_log.report("watch-begins-late", detail)
        name = f"the watch of {self._process.name}"
        self._bookmark.subscription = Subscription(self._model, name, spec, message.revision, size)

    def _compacted(self) -> None:
        """Handle a watch that failed because its revision was compacted: check that the revision
        really is compacted, and start a new watch.
        """
        bookmark = self._bookmark
        assert bookmark.position is not None
        revision = bookmark.position.next_revision
        assert revision is not None, "what begins now is never compacted"
        self._model.check_forgotten(revision - 1)
        bookmark.compacted += 1
        bookmark.position = bookmark.subscription = None
        self._attempts = None

    def _draw(self) -> WatchSpec:
        rng = self._rng
        match rng.below(5):
            case 0:
                spec = WatchSpec(Kind.PREFIX, BANK)
            case 1:
                spec = WatchSpec(Kind.KEY, rng.pick(KEYS))
            case 2:
                spec = WatchSpec(Kind.RANGE, KEYS[2], KEYS[9])
            case _:
                spec = WatchSpec(Kind.PREFIX, b"")
        return replace(
            spec,
            previous=rng.happens(0.5),
            no_puts=rng.happens(0.1),
            no_deletes=rng.happens(0.1),
        )

    def _draw_start(self) -> int | None:
        """Choose a start revision: a recent one, a future one, or None for the current revision."""
        if self._rng.happens(0.5):
            return None
        known = self._model.applied_log.revision
        return max(2, known - 30 + self._rng.below(40))


def _ended(end: WatchEnd, address: str) -> Failure:
    return Failure("UNAVAILABLE", end.message, address, sent=True, reason=end.reason.value)
