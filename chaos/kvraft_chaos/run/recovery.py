"""Measures when a healed cluster has a leader again, and when every node serves."""

import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

from kvraft_chaos.cluster.cpu_wait import ProcessorShare
from kvraft_chaos.cluster.observer import NodeClient, NodeError, NodeStatus, ObservedCluster
from kvraft_chaos.machine import wait_until
from kvraft_chaos.verdict.time_limits import DEFAULT_LIMITS, TimeLimits

START_SECONDS = 20.0
"""Time that nodes get to restart and respond after the last fault is removed. This time does not
count as recovery time, because process startup depends on the speed of the machine.
"""
PATIENCE_SECONDS = 15.0
"""Maximum time to wait for the cluster to recover. It is longer than the allowed recovery time, so
that a late recovery can still be measured, and grows with that time.
"""
STATUS_SECONDS = 0.5
PROBE_SECONDS = 1.0
PROBE_KEY = "~recovery/{}"
"""The key that is written to test whether a node has recovered. No workload uses this key, and
these writes are not recorded in the history.
"""


class Recovery:
    """Measures how long the cluster takes to recover after the last fault.

    It polls all nodes directly and at once to find the leader, so that a slow node does not delay
    the result. It sends test requests through the proxies.
    """

    def __init__(
        self, cluster: ObservedCluster, prefix: str = "", limits: TimeLimits = DEFAULT_LIMITS
    ) -> None:
        """`prefix` is prepended to the keys that the test requests write."""
        self._patience_s = PATIENCE_SECONDS * limits.operations_ms / DEFAULT_LIMITS.operations_ms
        self._cluster, self._prefix = cluster, prefix
        self._share = ProcessorShare(cluster.pids())

    def silent(self) -> list[str]:
        """Wait until every node responds, and return the nodes that did not respond in time."""
        with ThreadPoolExecutor(len(self._cluster.names)) as pool:
            answers = pool.map(self._answers, self._cluster.names)
            return [
                name
                for name, answered in zip(self._cluster.names, answers, strict=True)
                if not answered
            ]

    def measure(self) -> dict[str, int | None]:
        """Measure the recovery times and the nodes' share of CPU time.

        `leader_ms` is the time until a majority follows one leader. `operations_ms` is the time
        until every node serves a write and a read. A time is None if the measurement timed out.
        """
        names, begun = self._cluster.names, time.monotonic()
        statuses: dict[str, NodeStatus | None] = dict.fromkeys(names)
        written: list[float] = []
        agreed: list[float] = []
        with ThreadPoolExecutor(2 * len(names)) as pool:
            polls = [pool.submit(self._follow, name, statuses, agreed) for name in names]
            serve = [
                pool.submit(_took, partial(self._serves, name, written), begun) for name in names
            ]
        for poll in polls:
            poll.result()
        served = [each.result() for each in serve]
        in_time = [ms for ms in served if ms is not None]
        slowest = max(in_time) if len(in_time) == len(served) else None
        return {
            # An acknowledged write proves a leader, and can come before the poll that shows it.
            "leader_ms": round((min(agreed + written) - begun) * 1_000) if agreed else None,
            "operations_ms": slowest,
            "processor_percent": self._share.percent(),
            "waited_percent": self._share.waited_percent(),
        }

    def _answers(self, name: str) -> bool:
        with self._cluster.direct(name) as client:
            try:
                wait_until(lambda: _status(client) is not None, START_SECONDS, f"{name} answers")
            except TimeoutError:
                return False
            return True

    def _follow(
        self, name: str, statuses: dict[str, NodeStatus | None], agreed: list[float]
    ) -> None:
        """Poll one node into `statuses` until they show a leader, and add that time to `agreed`."""
        with self._cluster.direct(name) as client, suppress(TimeoutError):

            def has_leader() -> bool:
                statuses[name] = _status(client)
                if _majority_follows([*statuses.values()]):
                    agreed.append(time.monotonic())
                return bool(agreed)

            wait_until(has_leader, self._patience_s, "a majority follows one leader")

    def _serves(self, name: str, written: list[float]) -> None:
        """Wait until a node serves a write and a read, and add each write's time to `written`."""
        key = self._prefix + PROBE_KEY.format(name)
        with self._cluster.client(name) as client:

            def served() -> bool:
                try:
                    client.put(key, "", PROBE_SECONDS)
                    written.append(time.monotonic())
                    client.get(key, PROBE_SECONDS)
                except NodeError:
                    return False
                return True

            wait_until(served, self._patience_s, f"{name} serves")


def _majority_follows(statuses: Sequence[NodeStatus | None]) -> bool:
    seen = [each for each in statuses if each is not None]
    followed = [(each.leader, each.term) for each in seen]
    return any(it.leads and followed.count((it.node, it.term)) * 2 > len(statuses) for it in seen)


def _status(client: NodeClient) -> NodeStatus | None:
    try:
        return client.status(STATUS_SECONDS)
    except NodeError:
        return None


def _took(wait: Callable[[], None], begun: float) -> int | None:
    """Call the blocking function `wait`, and return the milliseconds elapsed since `begun`.

    Returns None if the function raises TimeoutError.
    """
    try:
        wait()
    except TimeoutError:
        return None
    return round((time.monotonic() - begun) * 1_000)
