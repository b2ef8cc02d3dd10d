"""Faults that affect node processes, clients, disks and wall clocks.

Operator actions, such as leadership transfers, are also injected as faults.
"""

import asyncio
import sys
import threading
from collections.abc import Callable, Mapping
from typing import Any, ClassVar

from kvraft_chaos.cluster import wall_clock
from kvraft_chaos.cluster.local import Instrumentation
from kvraft_chaos.cluster.target import NodeDisk, Pausable, Target, Unsupported
from kvraft_chaos.nemesis.fault import (
    Cost,
    FamilyName,
    NodeOrRole,
    Number,
    ReversibleFault,
    resolve,
    taking,
)

# -- Nodes that are killed, restarted or paused


PAUSE_MS = 2_500
"""Minimum duration of a pause. It exceeds the election timeout (1 s) and the lease TTLs (2 s)."""


class _Stopping(ReversibleFault):
    """A fault that keeps one node from responding, unless the subclass declares a higher cost."""

    family: ClassVar[FamilyName] = "process"
    costs = Cost.MINORITY
    stops_nodes = True


class Kill(_Stopping):
    name = "kill"
    sentence = "kill -9 of a node, which restarts when the fault is healed"
    on_actions = ("kill",)
    takes = taking(node=NodeOrRole())

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        node = self.select(cluster, arguments["node"])
        self.take_down(cluster, node)
        return node


class KillAll(_Stopping):
    name = "kill-all"
    sentence = "a power failure: kill -9 of all nodes, whose logs lose what was not synced"
    instrumentation = Instrumentation(disks=True)
    on_actions = ("kill",)
    costs = Cost.MAJORITY

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        del arguments
        self.affected = cluster.names
        for node in cluster.names:
            self.take_down(cluster, node)
        try:
            lost = cluster.discard_unsynced()
        except Unsupported as reason:
            self.shortfall = f"only killed the nodes, and kept unsynced data, because {reason}"
            return "all"
        return "all" if lost is None else f"all; the logs lost {lost} unsynced bytes"


class Pause(_Stopping):
    name = "pause"
    sentence = "SIGSTOP of a node, for longer than an election and a lease"
    on_actions = ("pause",)
    takes = taking(node=NodeOrRole())
    shortest_ms = PAUSE_MS

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        node = self.select(cluster, arguments["node"])
        self.suspend(cluster, node)
        return node


class RestartStorm(_Stopping):
    name = "restart-storm"
    sentence = "kill -9 of one node after another, each restarted at once"
    costs = Cost.MAJORITY
    tick_ms: ClassVar[int | None] = 700
    """Interval between kills. It is about a node's startup time, so some nodes die starting."""
    shortest_ms = 2_500

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        del arguments
        self.affected = cluster.names
        self._restart(cluster, 0)
        return "all, in turn"

    def tick(self, cluster: Target, number: int) -> None:
        self._restart(cluster, number)

    def _restart(self, cluster: Target, number: int) -> None:
        node = cluster.names[number % len(cluster.names)]
        self.take_down(cluster, node)
        self.bring_up(cluster, node)


# -- Pausing clients
# Before the faults start, the run adds each client that can be paused to `cluster.clients`.


LONGEST_PAUSE_SECONDS = 60.0
"""Maximum pause of a client's event loop, so that a failed run can still exit."""


class LoopClient:
    """Pauses a client by blocking the event loop in the client's own thread.

    The effect resembles SIGSTOP: the client sends no keepalives and handles no timers or responses,
    while time keeps passing. Do not use this on the loop that records the history or runs the
    faults.
    """

    def __init__(self, name: str, loop: asyncio.AbstractEventLoop) -> None:
        self.name = name
        self._loop = loop
        self._resumed = threading.Event()

    def pause(self) -> None:
        self._resumed.clear()
        self._loop.call_soon_threadsafe(self._resumed.wait, LONGEST_PAUSE_SECONDS)

    def resume(self) -> None:
        self._resumed.set()


class PauseClient(ReversibleFault):
    name = "pause-client"
    sentence = "a client pauses for longer than its lease, then continues as before"
    takes = taking(client=Number(0, 99))
    family = "process"
    on_actions = ()
    pauses_client = True
    shortest_ms = PAUSE_MS

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        clients = list(cluster.clients)
        if not clients:
            raise Unsupported("this run has no client that can be paused")
        client = clients[int(arguments["client"]) % len(clients)]
        thing = f"paused client {client.name}"
        cluster.holds.take(thing, self)
        self.undo(self._resume, cluster, thing, client)
        client.pause()
        return client.name

    def _resume(self, cluster: Target, thing: str, client: Pausable) -> None:
        if cluster.holds.release(thing, self):
            client.resume()


# -- Wall clock jumps, which must not affect nodes, because they use monotonic time


DAY_SECONDS = 86_400


class ClockJump(ReversibleFault):
    name = "clock-jump"
    sentence = "a node's wall clock jumps forwards or backwards until the fault is healed"
    takes = taking(
        node=NodeOrRole(),
        by_s=Number(-3_600, 3_600, least=-365 * DAY_SECONDS, most=365 * DAY_SECONDS),
    )
    family = "clock"
    instrumentation = Instrumentation(clocks=True)
    shortest_ms = 2_500
    """Minimum duration of a clock jump. libfaketime rereads the offset only once per second, so it
    could miss a shorter jump.
    """

    @staticmethod
    def needs() -> str | None:
        return wall_clock.lacking()

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        node, by_s = self.select(cluster, arguments["node"]), arguments["by_s"]
        cluster.set_clock(node, by_s)
        cluster.holds.take(f"clock {node}", self)
        self.undo(self._reset_clock, cluster, node)
        return f"{node}: {by_s:+d} s"

    def _reset_clock(self, cluster: Target, node: str) -> None:
        if cluster.holds.release(f"clock {node}", self):
            cluster.set_clock(node, 0)


# -- Slow disks and full disks


class SlowDisk(_Stopping):
    name = "slow-disk"
    sentence = "every fsync of a node takes longer"
    family = "disk"
    instrumentation = Instrumentation(disks=True)
    slows_nodes = True
    takes = taking(node=NodeOrRole(), sync_ms=Number(50, 1_500, most=60_000))

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        """Set the node's fsync delay.

        If several slow-disk faults overlap, the most recent delay applies until all of them are
        healed.
        """
        node, sync_ms = self.select(cluster, arguments["node"]), arguments["sync_ms"]
        disk = cluster.disk(node)
        cluster.holds.take(f"slow {node}", self)
        self.undo(self._speed_up, cluster, node, disk)
        disk.slow(sync_ms)
        return f"{node}: {sync_ms} ms"

    def _speed_up(self, cluster: Target, node: str, disk: NodeDisk) -> None:
        if cluster.holds.release(f"slow {node}", self):
            disk.slow(0)


class FullDisk(_Stopping):
    name = "full-disk"
    sentence = "a node's disk is full, so it stops; it restarts with free space"
    family = "disk"
    makes_nodes_exit = True
    takes = taking(node=NodeOrRole())

    @staticmethod
    def needs() -> str | None:
        return None if sys.platform == "linux" else f"prlimit, which {sys.platform} lacks"

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        node = self.select(cluster, arguments["node"])
        disk = cluster.disk(node)
        self.keep_down(cluster, node)
        cluster.holds.take(f"full {node}", self)
        self.undo(self._make_room, cluster, node, disk)
        return f"{node}: {disk.fill()}"

    def _make_room(self, cluster: Target, node: str, disk: NodeDisk) -> None:
        """Free the disk space. Kill a node that still runs, to lift its file size limit."""
        if cluster.holds.release(f"full {node}", self):
            disk.free()
            if cluster.running(node):
                cluster.kill(node)


# -- Operators' actions: leadership transfers, snapshots, and a replaced disk


class Request(ReversibleFault):
    """An operator's request, whose response arrives while other faults proceed."""

    family = "duty"
    on_actions = ()
    await_response: Callable[[], None] | None = None

    def confirm(self) -> None:
        if self.await_response is not None:
            self.await_response()


class TransferLeader(Request):
    name = "transfer-leader"
    sentence = "leadership is transferred to another node"
    takes = taking(to=NodeOrRole(("follower",)))

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        to = self.select(cluster, arguments["to"])
        self.await_response = cluster.transfer_leader(to)
        return f"to {to}"


class Snapshot(Request):
    name = "snapshot"
    sentence = "a node takes a snapshot and truncates its log"
    takes = taking(node=NodeOrRole())

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        node = self.select(cluster, arguments["node"])
        self.await_response = cluster.snapshot(node)
        return node


class Rejoin(_Stopping):
    """Kills a node, deletes its data, and lets it rejoin the cluster.

    Only one node is wiped at a time, because wiping two could lose acknowledged writes.
    """

    name = "rejoin"
    sentence = "a node is killed and its data is deleted; it then restarts with --rejoin"
    family = "duty"
    takes = taking(node=NodeOrRole(("follower",)))

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        empty = cluster.without_disk()
        if empty:
            raise Unsupported(f"{empty[0]} is still rejoining")
        node = resolve(cluster, arguments["node"])
        disk = cluster.disk(node)
        self.affected = (node,)
        self.take_down(cluster, node)
        disk.lose()
        return node
