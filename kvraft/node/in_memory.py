"""A node that is a whole cluster, in memory: the real state machine, replica and services.

For tests of programs (`kvraft_client.testing`). Nothing is written, and no port is opened.
"""

import asyncio
import logging
import random
import secrets
import time
from collections.abc import Callable, Collection, Mapping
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
    TransferDone,
)
from kvraft.core.commands import (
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
    encode_entry,
)
from kvraft.core.limits import ApplyLimits
from kvraft.core.versions import NEWEST_VERSION
from kvraft.frontends.in_process import InProcessCall
from kvraft.node.iteration import LoopIteration
from kvraft.replica.limits import ReplicaLimits
from kvraft.replica.outcomes import Answer, Denied, Done
from kvraft.replica.replica import Replica
from kvraft.storage.snapshot_file import SnapshotEncoder

logger = logging.getLogger("kvraft")

NAME: Final = "memory"
TICK_S: Final = 0.02
"""Pause between polls, as of a node."""
STALL_S: Final = 0.5
"""Longest step of its clock: a program that stands in a debugger loses no lease."""
DAY_MS: Final = 86_400_000
LIMITS: Final = ReplicaLimits(queue_wait_ms=60_000, queue_burst=1 << 20)
"""A test of a program is no test of the queue."""
LOCK_PLACES: Final = 1_000
"""Most holders of a lock that are found."""
CHANGES: Final = Request | Put | Delete | DeleteRange | CompareAndSet | Update | Txn


class _Snapshot:
    """A snapshot, in the format of a backup."""

    def __init__(self, log: "Log", revision: int) -> None:
        self.index, self.revision = log.index, revision
        self._log = log
        self._encoder = SnapshotEncoder(self.index, log.term, b"")
        self._data = bytearray(self._encoder.header())
        self.total_bytes = 0

    def write(self, block: bytes) -> None:
        """Add a piece of the state."""
        self._data += self._encoder.feed(block)

    def backlog_bytes(self) -> int:
        """Return 0: nothing waits for a disk."""
        return 0

    def commit(self, done: Callable[[], None]) -> None:
        """Make it the newest."""
        self._data += self._encoder.finish()
        self.total_bytes = len(self._data)
        self._log.newest = self
        done()

    def abort(self) -> None:
        """Drop it."""

    def read(self, offset: int, size: int) -> bytes:
        """Return a part of the backup."""
        return bytes(self._data[offset : offset + size])

    def close(self) -> None:
        """Do nothing: it is in memory."""


class Log:
    """The consensus of a single member: what it proposes is committed in its next turn."""

    role = Role.LEADER
    term = 1

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self.index = 0
        self.newest: _Snapshot | None = None
        self._proposed: list[tuple[bytes, ProposeDone]] = []
        self._readers: list[BarrierDone] = []

    def tick(self) -> None:
        """Commit what was proposed."""
        proposed, self._proposed = self._proposed, []
        for payload, done in proposed:
            self.index += 1
            done(Applied(self.index, self._replica.apply(self.index, payload)))
        readers, self._readers = self._readers, []
        for each in readers:
            each(None)

    def propose(self, payload: bytes, done: ProposeDone) -> None:
        """See `consensus.port`; so for what follows."""
        self._proposed.append((payload, done))

    def read_barrier(self, done: BarrierDone) -> None:
        self._readers.append(done)

    def status(self) -> ConsensusStatus:
        at, newest = self.index, self.newest
        snapshot = 0 if newest is None else newest.index
        return ConsensusStatus(
            NAME, self.role, self.term, NAME, at, at, at, at, snapshot, (), voters=(NAME,)
        )

    def transfer_leadership(self, to: str | None, done: TransferDone) -> None:
        del to
        done(NotHandedOver("a store in memory has one node"))

    def bootstrap(self, without: Collection[str]) -> str:
        del without
        return "a store in memory has begun already"

    def set_members(self, *_members: object) -> None:
        """Do nothing: there is one."""

    def set_configuration(self, members: object, *, is_recorded: bool) -> None:
        del members, is_recorded

    def addresses(self) -> Mapping[str, str]:
        return {NAME: ""}

    def known_peers(self) -> Mapping[str, Hello]:
        return {NAME: Hello(1, 0, NAME, 1, 1, 1, 1, NEWEST_VERSION, "")}

    def quorum_reachable(self) -> bool:
        return True

    def begin_snapshot(self) -> tuple[int, _Snapshot]:
        return self.index, _Snapshot(self, self._replica.machine.revision)

    def send_to_peer(self, *_message: object, bulk: bool = False) -> bool:
        del bulk
        return False


class InMemoryEnvironment:
    """The environment of the replica: clock and loop."""

    def __init__(self, replica: Replica, log: Log) -> None:
        self.random = random.random
        self._log = log
        self._loop = asyncio.get_running_loop()
        self._mark = (0.0, time.monotonic())
        """Its time, and the machine's, as of the last poll."""
        self._awake = self._stopped = False
        self._replica = replica
        self._work = LoopIteration(replica, log, self.now, housekeep=lambda: None)

    def now(self) -> float:
        """Return monotonic seconds; callable from any thread."""
        at, seen = self._mark
        return at + min(max(time.monotonic() - seen, 0.0), STALL_S)

    def advance(self, seconds: float) -> None:
        """Let so much time pass, and with it what it ends."""
        self._mark = (self.now() + seconds, time.monotonic())
        self.iterate()
        machine = self._replica.machine
        while (due := machine.next_deadline_ms()) is not None and due <= machine.cluster_time_ms:
            self.iterate()  # an entry ends a bounded number of leases

    def start(self) -> None:
        """Begin to take environment."""
        if not self._stopped:
            self._mark = (self.now(), time.monotonic())
            self._work.poll()
            self._loop.call_later(TICK_S, self.start)

    def stop(self) -> None:
        """Take no more environment."""
        self._stopped = True

    def iterate(self) -> None:
        """Propose what has come, commit and apply it."""
        self._awake = False
        self._work.take()

    def wake(self) -> None:
        """See `Environment`; so for what follows."""
        if not self._awake:
            self._awake = True
            self._loop.call_soon(self.iterate)

    def wake_in(self, seconds: float) -> None:
        self._loop.call_later(seconds, self.wake)

    def event(self, text: str) -> None:
        logger.debug("%s", text)

    def counters(self) -> Mapping[str, int]:
        return {}

    def open_backup(self) -> _Snapshot:
        if self._log.newest is None:
            raise FileNotFoundError("there is no snapshot yet")
        return self._log.newest


class MemoryNode(Replica):
    """The node, on the loop that runs as it is made."""

    def __init__(self) -> None:
        log = Log(self)
        self.environment = environment = InMemoryEnvironment(self, log)
        consensus = cast("Consensus", log)
        super().__init__(
            NAME,
            environment,
            lambda _: consensus,
            election_ms=DAY_MS,
            limits=LIMITS,
            version="in memory",
        )
        self._loses_answer = False
        members = (Member(NAME, 1, NEWEST_VERSION),)
        first = Bootstrap(secrets.randbits(62) | 1, members, ApplyLimits())
        for commands in ((first,), (Upgrade(NEWEST_VERSION),), ()):  # it counts from the next entry
            log.propose(encode_entry(Entry(None, commands)), lambda _: None)
        log.tick()
        self.on_leading(log.term)
        self.services = Services(self)
        environment.start()

    def serve(self, path: str, answer: Callable[[bytes], object], **more: Any) -> InProcessCall:
        """Return the node's end of a call of a method."""
        return InProcessCall(self.services, path, answer, **more)

    def submit(self, command: Command, deadline: float, done: Done) -> None:
        """Apply a command; its answer may be lost."""
        if isinstance(command, Configure):
            text = "a store in memory has one node, and its members cannot be changed"
            done(Denied(Reason.INVALID, Outcome.NOT_APPLIED, text))
        elif self._loses_answer and isinstance(command, CHANGES):
            self._loses_answer = False
            text = "a test has lost the answer"
            lost = Denied(Reason.UNKNOWN_RESULT, Outcome.UNKNOWN, text)
            super().submit(command, deadline, lambda _: done(lost))
        else:
            super().submit(command, deadline, done)

    def lose_answer(self) -> None:
        """Apply the next write, but report its outcome as unknown."""
        self._loses_answer = True

    def end_lease(self, lease_id: int) -> None:
        """End a lease, with its keys and locks."""
        self._do(LeaseRevoke(lease_id))

    def take_lock(self, name: bytes) -> None:
        """Take a lock away from all who hold it."""
        found = self.machine.describe_lock(name, LOCK_PLACES)
        for each in () if found is None else found.holders:
            self._do(Release(fence=Fence(name, each.token)))

    def _do(self, command: Command) -> None:
        done: list[Answer | Denied] = []
        super().submit(command, inf, done.append)
        while not done:
            self.environment.iterate()
