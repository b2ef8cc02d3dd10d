"""Drives go_client/at_scale, which holds watches and leases and writes through clientv3."""

import json
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from benchmarks.loads.programs import Program, go_program, started
from benchmarks.part import Figure, Trial
from benchmarks.process import memory_mib, process_s
from tests.harness.cluster import Cluster

NODES = range(3)
"""The program names a node by its position."""


class Load:
    """The program and its cluster. It counts the elections that no killed leader explains."""

    def __init__(self, cluster: Cluster, program: Program) -> None:
        self.cluster, self.program = cluster, program
        self._term = self.ask("status")["term"]
        self._unprovoked = 0

    def ask(self, action: str, **arguments: object) -> Any:
        """Run an action of the Go program, and return its response."""
        self.program.send(json.dumps({"action": action, **arguments}))
        return self.program.receive()

    def leader(self) -> int:
        """Return the leader's position, after waiting for an election if necessary."""
        return int(self.ask("status")["leader"])

    def replace_leader(self) -> None:
        """Kill the leader, and start it again once another node leads."""
        before = self.ask("status")
        self._unprovoked += before["term"] - self._term
        self.cluster[before["leader"]].kill()
        self._term = self.ask("status")["term"]
        self.cluster[before["leader"]].start()

    def unprovoked_elections(self) -> int:
        """Return the number of terms that began although the leader's process was running."""
        return int(self._unprovoked + self.ask("status")["term"] - self._term)

    def processor_s(self) -> list[float]:
        """Return the processor time that each node has used since its process started."""
        return [process_s(node.pid) for node in self.cluster]

    def processor_s_since(self, before: list[float]) -> list[float]:
        """Return the processor time that each node has used since a call of `processor_s`."""
        return [now - then for now, then in zip(self.processor_s(), before, strict=True)]

    def resident_bytes(self, node: int) -> float:
        return memory_mib(self.cluster[node].pid, "VmRSS") * (1 << 20)


@contextmanager
def driving(cluster: Cluster) -> Iterator[Load]:
    """Run the Go program for a cluster that has started."""
    command = [go_program("at_scale"), *(node.endpoint for node in cluster)]
    # Linux shares the processors between sessions, and each node has its own.
    with started(cluster, command, start_new_session=True) as program:
        yield Load(cluster, program)


def run(scenario: Callable[[Load, Trial], Iterable[Figure]], trial: Trial) -> Iterator[Figure]:
    """Run a scenario on a new cluster, and add the unprovoked elections to its figures."""
    go_program("at_scale")  # a build beside running nodes could cause an election
    with trial.store.cluster() as cluster, driving(cluster.start()) as load:
        yield from scenario(load, trial)
        yield Figure("unprovoked elections", load.unprovoked_elections(), is_fault=True)
