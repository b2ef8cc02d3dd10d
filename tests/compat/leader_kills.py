"""A thread that kills a cluster's leaders."""

import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, nullcontext
from typing import NamedTuple

from tests.harness.cluster import Cluster, Node

DOWN_S = 2.0


class Kill(NamedTuple):
    """One outage of a leader. The times are those of `time.time()`."""

    node: int
    """The position in the cluster."""
    killed_at: float
    ready_at: float


@contextmanager
def leaders_killed(
    cluster: Cluster,
    every_s: float,
    kill: Callable[[Node], None] = Node.kill,
    outage_lock: AbstractContextManager[object] | None = None,
) -> Iterator[list[Kill]]:
    """Kill the leader every `every_s` seconds, and restart it `DOWN_S` seconds later.

    A kill waits until the previous victim is ready, so that the cluster always has a quorum. Each
    outage holds `outage_lock`. The yielded list is complete after the block.
    """
    kills: list[Kill] = []
    is_over = threading.Event()

    def kill_leaders():
        killed_at = time.time()
        while not is_over.wait(killed_at + every_s - time.time()):
            with outage_lock or nullcontext():
                node, killed_at = cluster.leader(), time.time()
                kill(node)
                is_over.wait(DOWN_S)
                cluster.start()
            kills.append(Kill(cluster.nodes.index(node), killed_at, time.time()))

    with in_background(kill_leaders, is_over):
        yield kills


@contextmanager
def in_background(work: Callable[[], object], is_over: threading.Event) -> Iterator[None]:
    """Run `work` in a thread. After the block, set `is_over` and raise the thread's exception."""
    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(work)
        try:
            yield
        finally:
            is_over.set()
            running.result()
