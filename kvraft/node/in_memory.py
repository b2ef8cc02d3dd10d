"""A single-node cluster in memory, with the real state machine, replica and services.

`kvraft_client.testing` uses it for application tests. It writes no files and opens no ports.
"""

import asyncio
import logging
import random
import secrets
import sys
import time
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace
from math import inf
from typing import Any, Final, cast

from kvraft.api.services import Services
from kvraft.consensus.interface import (
    Applied,
    BarrierDone,
    Consensus,
    ConsensusStatus,
    Hello,
    NotHandedOver,
    ProposeDone,
    Role,
    ServingFloor,
    TransferDone,
)
from kvraft.core.format.access_commands import RECOVERY, Mode
from kvraft.core.format.commands import (
    As,
    BareCommand,
    Bootstrap,
    Command,
    CompareAndSet,
    Configure,
    Delete,
    DeleteRange,
    Entry,
    Fence,
    LeaseRevoke,
    Member,
    Outcome,
    Put,
    Reason,
    Release,
    Request,
    Txn,
    Update,
    Upgrade,
    unwrapped,
)
from kvraft.core.format.encoding import encode_entry
from kvraft.core.format.limits import ApplyLimits
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.core.machine import EntryResult
from kvraft.core.tables.history import HistoryPoint
from kvraft.frontends.in_process import InProcessCall
from kvraft.node.iteration import LoopIteration
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import Answer, Done, RequestFailure
from kvraft.replica.replica import Replica
from kvraft.scheduling.scheduler import Priority, Scheduler

logger = logging.getLogger("kvraft")

NAME: Final = "memory"
TICK_S: Final = 0.02
"""Interval of the periodic timer that checks deadlines, the same as in a real node."""
LOCK_TICK_S: Final = 1.0
"""Longest timer interval in simulated time while the node has lock requests to keep alive."""
STALL_S: Final = 0.5
"""The clock advances at most this much per timer tick, so leases survive a pause in a debugger."""
DAY_MS: Final = 86_400_000
LIMITS: Final = ReplicaLimits(queue_wait_ms=60_000, queue_burst=1 << 20)
"""Generous queue limits, so that application tests do not fail with OVERLOAD."""
LOCK_PLACES: Final = 1_000
"""Maximum number of holders that are removed when a test forcibly releases a lock."""
CHANGES: Final = Request | Put | Delete | DeleteRange | CompareAndSet | Update | Txn


class _Snapshot:
    """Discards a snapshot, because a store in memory never restarts."""

    has_failed = False

    def __init__(self, log: Log) -> None:
        self._log, self._index = log, log.index

    def write(self, block: bytes) -> None:
        del block

    def backlog_bytes(self) -> int:
        return 0

    def commit(self, done: Callable[[], None]) -> None:
        self._log.snapshot_index = self._index
        done()

    def abort(self) -> None:
        """Do nothing: no data was kept."""


class Log:
    """A single-node replacement for the Raft engine. Each tick commits all proposed entries."""

    role = Role.LEADER
    term = 1
    round_trip_s = 0.0
    serving_floor = ServingFloor(is_caught_up=True)

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self.index = 0
        self.snapshot_index = 0
        self._proposed: list[tuple[bytes, ProposeDone]] = []
        self._readers: list[BarrierDone] = []

    def tick(self) -> None:
        proposed, self._proposed = self._proposed, []
        for payload, done in proposed:
            self.index += 1
            done(Applied(self.index, self._replica.apply(self.index, payload)))
        readers, self._readers = self._readers, []
        for each in readers:
            each(None)

    def propose(self, payload: bytes, done: ProposeDone) -> None:
        self._proposed.append((payload, done))

    def read_barrier(self, done: BarrierDone) -> None:
        self._readers.append(done)

    def raise_floor(self, index: int, **_flags: bool) -> None:
        """Do nothing: a store in memory never restarts."""

    def status(self) -> ConsensusStatus:
        at, snapshot = self.index, self.snapshot_index
        return ConsensusStatus(
            NAME, self.role, self.term, NAME, at, at, at, at, snapshot, (), voters=(NAME,)
        )

    def transfer_leadership(self, to: str | None, done: TransferDone) -> None:
        del to
        done(NotHandedOver("a store in memory has one node"))

    def bootstrap(self, without: Collection[str]) -> str:
        del without
        return "a store in memory is already bootstrapped"

    def confirm_move(self) -> None:
        """Do nothing: a store in memory has no data directory."""

    def set_members(self, *_members: object) -> None:
        """Do nothing: the membership never changes."""

    def set_configuration(self, members: object, *, is_recorded: bool) -> None:
        del members, is_recorded

    def addresses(self) -> Mapping[str, str]:
        return {NAME: ""}

    def known_peers(self) -> Mapping[str, Hello]:
        return {NAME: Hello(1, 0, NAME, 1, 1, 1, 1, NEWEST_VERSION, "")}

    def has_recent_quorum(self) -> bool:
        return self.quorum_reachable()

    def quorum_reachable(self) -> bool:
        return True

    def storing_peers(self) -> Mapping[str, int]:
        return {}

    def disk_usage(self) -> None:
        """Return None, because this node has no disk."""

    def begin_snapshot(self) -> tuple[int, _Snapshot]:
        return self.index, _Snapshot(self)

    def send_to_peer(self, *_message: object, bulk: bool = False) -> bool:
        del bulk
        return False


class InMemoryEnvironment:
    """The clock and the event loop of the in-memory replica."""

    limits = LIMITS

    def __init__(self, replica: Replica, log: Log) -> None:
        self.random, self.unix_time = random.random, time.time
        self._log = log
        self._loop = loop = asyncio.get_running_loop()
        self.scheduler = Scheduler(time.monotonic, loop.call_soon, loop.call_later)
        self._mark = (0.0, time.monotonic())
        """The pair (store time, `time.monotonic()`) as of the last timer tick."""
        self._awake = self._stopped = False
        self._replica = replica
        self._work = LoopIteration(replica, log, self.now, housekeep=lambda: None)

    def now(self) -> float:
        """Return the store's monotonic time in seconds. Safe to call from any thread."""
        at, seen = self._mark
        return at + min(max(time.monotonic() - seen, 0.0), STALL_S)

    def advance(self, seconds: float) -> None:
        """Advance the clock, and expire all leases and lock requests that become due."""
        self._mark = (self.now() + seconds, time.monotonic())
        self.iterate()
        store = self._replica.store
        while (due := store.next_deadline_ms()) is not None and due <= store.cluster_time_ms:
            self.iterate()  # one log entry can expire only a limited number of leases

    def start(self) -> None:
        if not self._stopped:
            self._mark = (self.now(), time.monotonic())
            self._work.poll()
            self._loop.call_later(TICK_S, self.start)

    def stop(self) -> None:
        self._stopped = True

    def iterate(self) -> None:
        """Propose, commit and apply the pending commands."""
        self._awake = False
        self._work.take()

    def wake(self) -> None:
        if not self._awake:
            self._awake = True
            self.scheduler.soon(Priority.CONSENSUS, self.iterate)

    def on_submit(self) -> None:
        """Do nothing: the next timer tick proposes the commands that the leader batches."""

    def wake_in(self, seconds: float) -> None:
        self._loop.call_later(seconds, self.wake)

    def event(self, text: str, *, warning: bool = False) -> None:
        logger.log(logging.WARNING if warning else logging.DEBUG, "%s", text)

    def counters(self) -> Mapping[str, int]:
        return {}


class SimulatedEnvironment(InMemoryEnvironment):
    """An environment for an event loop with simulated time, which starts at 0. A request takes no
    time, and the timer skips idle periods, so long sleeps are cheap.
    """

    limits = replace(LIMITS, gather_ms=0, commit_delay_ms=0, watch_pause_ms=0.0)

    def __init__(self, replica: Replica, log: Log) -> None:
        super().__init__(replica, log)
        self.scheduler = Scheduler(self.now, self._loop.call_soon, self._loop.call_later)
        self._timer: asyncio.TimerHandle | None = None

    def now(self) -> float:
        return self._loop.time()

    def start(self) -> None:
        self._work.check_timers()
        self.iterate()

    def on_submit(self) -> None:
        self.wake()

    def iterate(self) -> None:
        super().iterate()
        if self._timer is not None:
            self._timer.cancel()
        store = self._replica.store
        due_ms = store.next_deadline_ms() if self._replica.idle else 0
        if due_ms is not None:
            delay_s = due_ms / 1_000 - self.now()
            if len(store.locks):
                delay_s = min(delay_s, LOCK_TICK_S)
            self._timer = self._loop.call_later(delay_s if delay_s > 0 else TICK_S, self.start)


class MemoryNode(Replica):
    """The in-memory node. It runs on the event loop on which it is created."""

    def __init__(self, kind: type[InMemoryEnvironment] = InMemoryEnvironment) -> None:
        self.log = log = Log(self)
        self.environment = environment = kind(self, log)
        super().__init__(
            NAME,
            environment,
            cast("Consensus", log),
            election_ms=DAY_MS,
            limits=environment.limits,
            version="in memory",
        )
        self._writes = 0
        self._unanswered: set[int] = set()
        """The numbers of the writes whose responses are dropped."""
        members = (Member(NAME, 1, NEWEST_VERSION),)
        first = Bootstrap(secrets.randbits(62) | 1, members, ApplyLimits())
        # The version upgrade takes effect only with the next entry, so add an empty entry after it.
        for commands in ((first,), (Upgrade(NEWEST_VERSION),), ()):
            log.propose(encode_entry(Entry(None, commands)), lambda _: None)
        log.tick()
        self.on_leading(log.term)
        self.services = Services(self)
        environment.start()

    def _apply_entry(self, index: int, entry: Entry) -> EntryResult:
        return self.machine.apply_whole(index, entry)  # this node has no heartbeats to keep up

    def serve(self, path: str, answer: Callable[[bytes], object], **more: Any) -> InProcessCall:
        return InProcessCall(self.services, path, answer, **more)

    def submit(self, command: Command, deadline: float, done: Done, connection: str = "") -> None:
        """Submit a command. Membership changes are rejected, since there is only one node."""
        self.environment.on_submit()
        self._writes += isinstance(unwrapped(command), CHANGES)
        if isinstance(unwrapped(command), Configure):
            text = "a store in memory has one node, and its members cannot be changed"
            done(RequestFailure(Reason.INVALID, Outcome.NOT_APPLIED, text))
        elif self._writes in self._unanswered:
            self._unanswered.remove(self._writes)
            text = "the write's response was dropped because the test called lose_answer()"
            lost = RequestFailure(Reason.UNKNOWN_RESULT, Outcome.UNKNOWN, text)
            super().submit(command, deadline, lambda _: done(lost), connection)
        else:
            super().submit(command, deadline, done, connection)

    def lose_answer(self, skip: int = 0) -> None:
        """Apply the write that follows `skip` other writes, but report its outcome as unknown."""
        self._unanswered.add(self._writes + skip + 1)

    def keys_changed(self, after: int) -> set[bytes]:
        """Return the keys that were written or deleted after a revision."""
        return set(self.store.changed_keys(HistoryPoint(after), sys.maxsize)[0])

    def end_lease(self, lease_id: int) -> None:
        """Revoke a lease, which deletes its keys and releases its locks."""
        self._do(LeaseRevoke(lease_id))

    def take_lock(self, name: bytes) -> None:
        """Release a lock on behalf of all its holders."""
        found = self.store.locks.describe(name, LOCK_PLACES)
        for each in () if found is None else found.holders:
            self._do(Release(fence=Fence(name, each.token)))

    def _do(self, command: BareCommand) -> None:
        done: list[Answer | RequestFailure] = []
        is_closed = self.store.access.mode is not Mode.OFF
        super().submit(As(RECOVERY, command) if is_closed else command, inf, done.append)
        while not done:
            self.environment.iterate()
