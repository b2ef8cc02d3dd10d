"""Runs three real servers in one thread, one loop iteration at a time, and counts their bytecodes.

The virtual clock advances only while no node has work, and tasks for other threads run inline. The
order of all events is therefore independent of the machine's speed.
"""

import asyncio
import gc
import logging
import math
import random
import select
import selectors
import sys
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from itertools import islice
from types import FrameType
from typing import Any
from unittest.mock import patch

from benchmarks.work import clock
from benchmarks.work.connection import Connection
from benchmarks.work.operations import OPERATIONS
from kvraft import config, platforms
from kvraft.etcd.maintenance_pb2 import StatusRequest, StatusResponse
from kvraft.node import server
from kvraft.storage import worker, writer

HOST = "127.0.0.1"
START_S, CONNECT_S, APPLY_S, CALL_S = 5.0, 0.1, 0.01, 5.0
"""Virtual time for the first election, for connecting, for followers to apply, and for a call."""
WARM_ROUNDS = 5


class _IterationEnded(BaseException):
    """Leaves `run_forever` when the loop is about to poll again."""


class _Selector(selectors.DefaultSelector):
    """Never waits. An iteration lasts from one poll to the next."""

    is_in_iteration = False
    due_at = 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self.is_in_iteration = not self.is_in_iteration
        if self.is_in_iteration:
            return super().select(0)
        self.due_at = math.inf if timeout is None else clock.now() + timeout
        raise _IterationEnded


class _Loop(asyncio.SelectorEventLoop):
    was_called_by_thread = False

    def run_in_executor(self, _: object, function: Callable[..., Any], *arguments: Any) -> Any:
        async def inline() -> Any:
            return function(*arguments)

        return self.create_task(inline())

    def call_soon_threadsafe(self, *arguments: Any, **options: Any) -> asyncio.Handle:
        self.was_called_by_thread = True
        return super().call_soon_threadsafe(*arguments, **options)

    def add_signal_handler(self, *_: object) -> None:
        """Keep the default handlers, so that a signal ends the process."""


class _InlineWorker:
    def __init__(self, _name: str) -> None:
        """Start no thread."""

    def call(self, fn: Callable[[], Any], wait_s: float = 0.0) -> worker.Call[Any]:
        call = worker.Call(fn)
        call.run()
        call.wait(wait_s)
        return call


class _InlineWriter(writer.LogWriter):
    def submit(self, fn: Callable[[], Any], done: Callable[[Any], None]) -> None:
        asyncio.get_running_loop().call_soon(done, fn())


class _Node:
    def __init__(self, port: int, options: list[str]) -> None:
        self.address = HOST, port
        self.bytecodes: Counter[str] | None = None
        """The executed bytecodes by function, or None before the counting starts."""
        self.selector = _Selector()
        self._loop = _Loop(self.selector)
        settings = config.load([*options, f"--listen={HOST}:{port}"])
        node = server.Server(settings, server.open_disk(settings), lambda: None, lambda: None)
        self._serving = self._loop.create_task(node.run())

    def step(self) -> bool:
        """Run one loop iteration if the node has work, and return whether it had."""
        if self.selector.due_at > clock.now() and not select.select([self.selector], [], [], 0)[0]:
            return False
        with suppress(_IterationEnded):
            sys.settrace(None if self.bytecodes is None else self._trace)
            self._loop.run_forever()
        sys.settrace(None)
        if self._serving.done():
            raise RuntimeError("a node has stopped") from self._serving.exception()
        if self._loop.was_called_by_thread:
            raise RuntimeError("a node used a thread, whose work is not counted; run it inline")
        return True

    def _trace(self, frame: FrameType, *_: object) -> Callable[..., None] | None:
        if (module := frame.f_globals.get("__name__")) == __name__:
            return None
        name, bytecodes = f"{module}.{frame.f_code.co_qualname}", self.bytecodes

        def on_event(_frame: FrameType, event: str, _argument: object) -> None:
            if event == "opcode" and self.selector.is_in_iteration:
                bytecodes[name] += 1

        frame.f_trace, frame.f_trace_lines, frame.f_trace_opcodes = on_event, False, True
        return on_event


class _Lockstep:
    """The nodes, with the leader first, and their clients."""

    def __init__(self, ports: list[int], directory: str) -> None:
        peers = {f"n{number}": f"{HOST}:{port}" for number, port in enumerate(ports[3:], 1)}
        shared = ["--cluster=work", "--rejoin=false"]
        shared += ["--peers", ",".join(map("=".join, peers.items()))]
        self.nodes: list[_Node] = []
        self._clients: list[Connection] = []
        for port, (name, peer) in zip(ports[:3], peers.items(), strict=True):
            own = f"--name={name}", f"--data-dir={directory}/{name}", f"--peer-listen={peer}"
            self.nodes.append(_Node(port, [*shared, *own]))
        self.run(START_S)
        (leader,) = filter(self._is_leader, self.nodes)
        self.nodes.sort(key=lambda node: node is not leader)

    def _is_leader(self, node: _Node) -> bool:
        self._clients.append(client := Connection(node.address))
        client.call(b"/etcdserverpb.Maintenance/Status", StatusRequest())
        status = StatusResponse.FromString(*self.responses([client], APPLY_S))
        return status.leader == status.header.member_id

    def connect(self, count: int) -> list[Connection]:
        clients = [Connection(self.nodes[0].address) for _ in range(count)]
        self._clients += clients
        self.run(CONNECT_S)
        return clients

    def run(self, seconds: float) -> None:
        end = clock.now() + seconds
        while True:
            if sum(node.step() for node in self.nodes):
                continue
            if readable := select.select(self._clients, [], [], 0)[0]:
                for client in readable:
                    client.receive()
            elif clock.now() < end:
                clock.advance_to(min(end, *(node.selector.due_at for node in self.nodes)))
            else:
                return

    def responses(self, clients: list[Connection], seconds: float, count: int = 1) -> list[bytes]:
        for _ in range(int(CALL_S / seconds)):
            self.run(seconds)
            if all(len(each.responses) >= count for each in clients):
                return [each.responses.pop(0) for each in clients for _ in range(count)]
        raise RuntimeError("a call failed or got no response")


def count(name: str, ports: list[int], directory: str) -> list[dict[str, float]]:
    """Return each node's bytecodes per operation by function, starting with the leader."""
    logging.basicConfig(level=logging.ERROR)
    random.seed(0)
    gc.disable()  # a collection would run finalizers on behalf of an arbitrary node
    with (
        patch.object(platforms, "suspend_aware_clock", lambda: clock.now),
        patch.object(server, "LogWriter", _InlineWriter),
        patch.object(writer, "Worker", _InlineWorker),
        # With these values, the event loop waits for every write of the log, as on a fast disk.
        patch.multiple(writer, UNKNOWN_MS=0.0, IDLE_MARK_S=math.inf, QUICK_BYTES=math.inf),
    ):
        cluster = _Lockstep(ports, directory)
        operation, rounds = OPERATIONS[name]
        load = operation(cluster)
        list(islice(load, WARM_ROUNDS))
        cluster.run(APPLY_S)
        for node in cluster.nodes:
            node.bytecodes = Counter()
        operations = sum(islice(load, rounds))
        cluster.run(APPLY_S)
    return [
        {function: total / operations for function, total in node.bytecodes.items()}
        for node in cluster.nodes
    ]
