"""Runs one node on an asyncio loop, and provides its clock, random numbers and timers.

The replica and the consensus engine do no I/O. They ask the driver to wake them, and do their work
in the next loop iteration. The driver makes no decisions of its own.
"""

import asyncio
import gc
import logging
import os
import random
import sys
import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, NoReturn, Protocol

from kvraft import platforms
from kvraft.consensus.interface import Application, Consensus, LinkListener
from kvraft.core.machine import StateMachine
from kvraft.datadir.open_disk import OpenDisk
from kvraft.net.address import Address
from kvraft.node.event_loop import LoopLoad
from kvraft.node.iteration import LoopIteration
from kvraft.node.memory import ALLOCATOR, FreedMemory, allowed_bytes, resident_bytes
from kvraft.problems import Problem
from kvraft.replica.housekeeping import Housekeeping
from kvraft.replica.replica import Replica
from kvraft.scheduling.scheduler import TIMER_STEP_S, Job, Priority, Scheduler
from kvraft.storage.errors import StorageError
from kvraft.storage.writer import LogWriter

logger = logging.getLogger("kvraft")

SLOW_FSYNC_MS = 200.0
"""An fsync that takes at least this long is logged, because it delays all writes."""
GOES_ON = "KVRAFT_GOES_ON"
"""A node sets this environment variable when it restarts itself, to skip a second --restore."""
EXIT_WAIT_S = 3.0
"""Longest wait for the disk after a fatal error."""
RETURN_GAPS_S = 10.0
"""Interval at which freed memory is returned to the OS, such as that of deleted large values."""


def start_again(*, has_data: bool) -> NoReturn:
    """Restart the node with exec. The process ID stays the same, so supervisors see no exit."""
    logging.shutdown()
    if has_data:
        os.environ[GOES_ON] = "1"
    os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])  # noqa: S606 - our own command


def log_event(text: str, *, warning: bool = False) -> None:
    logger.log(logging.WARNING if warning else logging.INFO, "%s", text)


class Engine(Consensus, Protocol):
    """The consensus engine as a node runs it. `RaftEngine` documents the methods."""

    def connect(self, application: Application) -> None: ...

    def start(self) -> None: ...

    def stop(self) -> None: ...

    def on_durable(self, sequence: int) -> None: ...


class Transport(Protocol):
    """The connections to a node's peers. `PeerTransport` documents the methods."""

    address: Address

    @property
    def counters(self) -> Mapping[str, int]: ...

    async def start(self, consensus: LinkListener) -> None: ...

    async def close(self) -> None: ...

    def failures(self) -> list[Problem]: ...

    def send(self, peer: str, message: bytes, *, bulk: bool) -> bool: ...

    def flush(self) -> None: ...

    def corked[T](self, work: Callable[[T], None], argument: T) -> None: ...

    def dial_at(self, peer: str, address: str) -> None: ...

    def dial_now(self, peer: str) -> None: ...

    def forget(self, peer: str) -> None: ...

    def reset(self, peer: str, reason: str, *, warning: bool = False) -> None: ...


class MeasuredEngine:
    """Wraps the Raft engine, to run its network and disk callbacks at consensus priority."""

    def __init__(self, engine: Engine, scheduler: Scheduler, transport: Transport) -> None:
        self._engine, run = engine, partial(scheduler.run, Priority.CONSENSUS)
        self.on_message = partial(run, engine.on_message)
        # Sending the acknowledgements at once saves a loop iteration for each write.
        self.on_durable = partial(run, transport.corked, engine.on_durable)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._engine, name)


class Driver:
    """Provides the clock, the timers and the network to the Raft engine and the replica."""

    def __init__(
        self,
        build_replica: Callable[[Driver, Consensus], Replica],
        *,
        build_engine: Callable[[Driver], Engine],
        tick_ms: int,
        disk: OpenDisk,
        writer: LogWriter,
        transport: Transport,
        leave: Callable[[], None],
        memory_limit: int,
    ) -> None:
        # With another clock, a node would underestimate the staleness of its data after a suspend.
        self.now = platforms.suspend_aware_clock()
        self.random, self.unix_time = random.random, time.time
        self.event = log_event
        self._loop = loop = asyncio.get_running_loop()
        self.scheduler = Scheduler(time.monotonic, loop.call_soon, loop.call_later)
        self._tick_s = tick_ms / 1000
        self._awake = False
        self._postponed: asyncio.TimerHandle | None = None
        self._stopped = False
        self._frozen: StateMachine | None = None
        self._load = LoopLoad()
        self._snapshot_index = self._snapshot_at = 0
        self._disk, self._writer, self._transport = disk, writer, transport
        self.leave = leave
        self.memory_limit, self.memory_used = allowed_bytes, resident_bytes
        self.send, self.flush, self.reset = transport.send, transport.flush, transport.reset
        self.dial_at, self.dial_now = transport.dial_at, transport.dial_now
        self.forget = transport.forget
        self.engine = build_engine(self)
        self.replica = build_replica(self, self.engine)
        self.engine.connect(self.replica)
        self.measured_engine = MeasuredEngine(self.engine, self.scheduler, transport)
        self._housekeeping = Housekeeping(self.replica, self, memory_limit)
        self._work = LoopIteration(self.replica, self.engine, self.now, self._housekeep)
        self._freeing = Job(self.scheduler, Priority.BACKGROUND, self._free_discarded)
        self._freed = FreedMemory()

    def start(self) -> None:
        self._tick()
        self._loop.call_later(RETURN_GAPS_S, self._return_gaps)

    def stop(self) -> None:
        self._stopped = True
        self.scheduler.stop()

    # -- called by consensus and the replica

    def wake(self) -> None:
        """Schedule a loop iteration, unless one is already scheduled."""
        if not self._awake:
            self._awake = True
            self.scheduler.soon(Priority.CONSENSUS, self._iterate)

    def wake_in(self, seconds: float) -> None:
        self._loop.call_later(seconds, self._wake_at, self.now() + seconds)

    def postpone_wake(self, seconds: float) -> None:
        if self._postponed is not None:
            self._postponed.cancel()
        self._postponed = self._loop.call_later(seconds, self._wake_at, self.now() + seconds)

    def _wake_at(self, due: float) -> None:
        if self.now() < due:  # the loop's timers can fire early
            self._loop.call_later(TIMER_STEP_S, self._wake_at, due)
        else:
            self.scheduler.run(Priority.CONSENSUS, self._iterate)

    def fatal(self, reason: str) -> NoReturn:
        """Exit the process immediately, so that no pending message is sent.

        The reason is logged last, after the traceback of the exception being handled, if any.
        """
        failure = sys.exception()
        if failure is not None and not isinstance(failure, StorageError):  # needs no traceback
            logger.error("unexpected exception:", exc_info=failure)
        logger.critical("stopping: %s", reason)
        # This call follows any unfinished metadata write, which may record why the node stops.
        self._writer.call(self._disk.prepare_for_the_next_start, EXIT_WAIT_S)
        logging.shutdown()
        os._exit(1)

    def start_again(self) -> NoReturn:
        start_again(has_data=True)

    def make_room(self) -> None:
        """Restart the process if it has no memory left for the snapshot being loaded."""
        self._housekeeping.make_room()

    def counters(self) -> Mapping[str, int]:
        memory, store = self.replica.space.memory, self.replica.store
        limit = self._housekeeping.memory_limit
        return {
            "memory_limit_bytes": limit,
            "memory_used_bytes": self.memory_used(),
            "memory_needed_bytes": memory.needed_bytes(store, limit),
            "disk_needed_bytes": self.replica.disk.needed_bytes,
            "disk_recommended_bytes": self.replica.disk.recommended_bytes,
            "store_used_permille": int(self.replica.space.fullness(store) * 1000),
            "history_oldest_revision": store.history.compacted_revision + 1,
            "history_oldest_unix_ms": store.history.oldest_unix_ms(),
            **self._transport.counters,
            "fsyncs": self._writer.fsyncs,
            "log_bytes": self._writer.bytes,
            "slowest_fsync_us": int(self._writer.slowest_ms * 1000),
            "loop_busy_permille": int(self._load.ratio * 1000),
            "loop_longest_stall_us": int(self._load.longest_stall * 1e6),
            "last_snapshot_s": self._snapshot_at,
        }

    # -- loop iterations

    def _iterate(self) -> None:
        self._awake = False
        if not self._stopped:
            self._transport.corked(self._or_exit, self._work.take)

    def _tick(self) -> None:
        if not self._stopped:
            self.scheduler.run(
                Priority.CONSENSUS, self._transport.corked, self._or_exit, self._poll
            )
            self._loop.call_later(self._tick_s, self._tick)

    def _or_exit(self, part: Callable[[], None]) -> None:
        try:
            part()
        except Exception as error:  # noqa: BLE001 - a node whose state may be wrong must stop
            self.fatal(f"{type(error).__name__}: {error}")

    def _poll(self) -> None:
        self._writer.mark_if_idle()
        self._work.poll()
        self._load.called(self.now(), self._tick_s)

    def _housekeep(self) -> None:
        self._load.sample(self.now())
        self._watch_snapshot()
        self._housekeeping.check()
        self._freeing.wake()
        amounts = self.replica.store.amounts()
        self._freed.note(amounts.state_bytes + amounts.history_bytes)
        ALLOCATOR.adapt(self.memory_used(), self._housekeeping.memory_limit)
        self._freeze_state()
        slowest = self._writer.take_slowest_ms()
        if slowest >= SLOW_FSYNC_MS:
            logger.warning("slow disk: an fsync of the log took %.0f ms", slowest)

    def _free_discarded(self) -> bool:
        """Free old records, which would otherwise stay until enough further entries are applied."""
        while self.replica.machine.free_discarded():
            if self.scheduler.should_yield():
                return True
        return False

    def _return_gaps(self) -> None:
        if not self._stopped:
            self.scheduler.soon(Priority.BACKGROUND, self._freed.return_if_due)
            self._loop.call_later(RETURN_GAPS_S, self._return_gaps)

    def _watch_snapshot(self) -> None:
        index = self.engine.status().snapshot_index
        if index != self._snapshot_index:
            self._snapshot_index, self._snapshot_at = index, int(time.time())
            self._freed.expect()  # the snapshot's view and the older log have held deleted values

    def _freeze_state(self) -> None:
        """Freeze the heap if the state machine is new, so that garbage collection skips it.

        The usual trigger, heap growth, may not fire when one state replaces another. With 1,000,000
        keys, freezing cut a collection from 33 ms to 6 ms.
        """
        if (machine := self.replica.machine) is not self._frozen:
            self._frozen = machine
            gc.freeze()
