"""A lock hub with a real state machine; the test controls the log and the clock."""

from dataclasses import replace

from kvraft.core.format.commands import Acquire, Command, Entry, Outcome, Reason, Release
from kvraft.core.format.results import AcquireResult, LockRequestState
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import Answer, Done, RequestFailure
from kvraft.replica.streams.locks import PROBE, LockHub, Waiter
from tests.support.core.states import newest
from tests.support.frameworks.scheduling import ManualLoop

SMALL = replace(ReplicaLimits(), lock_streams=5, lock_wakes=2)
LOST = RequestFailure(Reason.UNKNOWN_RESULT, Outcome.UNKNOWN, "lost")
REFUSED = RequestFailure(Reason.NO_QUORUM, Outcome.NOT_APPLIED, "nobody")


def acquire(key: bytes, *names: bytes, **fields) -> Acquire:
    return Acquire(key, names or (b"l",), **{"ttl_ms": 60_000} | fields)


class LockHubHarness:
    """`log` applies what was submitted; unless `lags`, this node applies it in the same turn."""

    def __init__(self, limits: ReplicaLimits = SMALL) -> None:
        self.time = 50.0
        self.machine = newest()
        self.elsewhere = self.machine
        """The leader's state; another one while this node lags."""
        self.behind: list[Entry] = []
        self.woken = 0
        self.waiting: list[tuple[Command, float, Done]] = []
        self.probes: list[Done] = []
        self.calls: list[int] = []
        self.loop = ManualLoop()
        self.scheduler = self.loop.scheduler
        self.hub = LockHub(self, limits, self.machine.store, self.submit)

    # -- doors

    def now(self) -> float:
        return self.time

    def wake(self) -> None:
        self.woken += 1

    def wake_in(self, seconds: float) -> None:
        raise AssertionError("polls are often enough")

    def submit(self, command: Command, deadline: float, done: Done) -> None:
        assert deadline > self.time
        if command == PROBE:
            self.probes.append(done)
        else:
            self.waiting.append((command, deadline, done))

    # -- by hand

    def submitted(self) -> list[Command]:
        return [command for command, _, _ in self.waiting]

    def open(self, command: Acquire) -> Waiter:
        number = len(self.calls)
        self.calls.append(0)

        def on_news() -> None:
            self.calls[number] += 1

        opened = self.hub.acquire(command, self.time + 5, on_news)
        assert isinstance(opened, Waiter), opened
        return opened

    def begin(self, command: Acquire) -> Waiter:
        """Open a stream, and let its first answer come."""
        opened = self.open(command)
        self.log()
        return opened

    def log(self, *commands: Command, answer: bool = True) -> None:
        """Apply what waits, and `commands` of other nodes; one entry each."""
        waiting, self.waiting = self.waiting, []
        for command, _, done in waiting:
            done(self.apply(command)) if answer else self.apply(command)
        for command in commands:
            self.apply(command)

    def release_holder(self) -> None:
        self.apply(Release(key=b"holder"))
        self.tick()

    def waiter_count(self) -> int:
        """Return the number of waiters."""
        found = self.machine.store.locks.describe(b"l", 10)
        return 0 if found is None else found.waiter_count

    def apply(self, *commands: Command) -> Answer:
        leader = self.elsewhere
        entry = Entry(int(self.time * 1000), commands)
        applied = leader.apply_whole(leader.store.index + 1, entry)
        if leader is self.machine:
            self.hub.feed(applied)
        else:
            self.behind.append(entry)
        return Answer(
            applied.results[0] if commands else None, leader.store.revision, leader.store.index
        )

    def lag(self) -> None:
        """Apply later entries only on another node."""
        twin = newest()
        assert self.machine.store.index == 0
        self.elsewhere = twin

    def catch_up(self) -> None:
        behind, self.behind = self.behind, []
        for entry in behind:
            self.hub.feed(self.machine.apply_whole(self.machine.store.index + 1, entry))

    def deny(self, denied: RequestFailure) -> None:
        """Refuse all submitted commands."""
        waiting, self.waiting = self.waiting, []
        for _, _, done in waiting:
            done(denied)

    def wait(self) -> None:
        """Let enough time pass for everything, in steps."""
        for _ in range(40):
            self.work(0.3)

    def work(self, seconds: float, *, catches_up: bool = False) -> None:
        """Let time pass in a cluster that commits the hub's probes at once."""
        for _ in range(round(seconds / 0.01)):
            self.tick(0.01)
            while self.probes:
                self.probes.pop()(self.apply(PROBE))
            if catches_up:
                self.catch_up()

    def tick(self, seconds: float = 0.0, *, is_led: bool = True) -> None:
        self.time += seconds
        self.hub.tick(self.now(), is_led=is_led)


def shown(standing: AcquireResult | None) -> tuple | None:
    """Return the state of an acquisition as a short tuple."""
    if standing is None:
        return None
    match standing.standing:
        case LockRequestState.QUEUED:
            return ("queued", standing.position)
        case LockRequestState.GRANTED:
            return ("granted", [(each.lock, each.token) for each in standing.fences])
        case LockRequestState.ENDED:
            return ("ended", standing.ending)
