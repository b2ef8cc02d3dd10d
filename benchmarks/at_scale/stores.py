"""A three-node cluster of kvraft or etcd, together with the Go program that puts load on it."""

import json
import subprocess
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from typing import Any

from benchmarks.clusters import NODES, Cluster, KvraftCluster, etcd_cluster, kvraft_cluster
from benchmarks.go_load import SOURCES, build
from benchmarks.peers import etcd
from benchmarks.process import memory_mib
from benchmarks.processor_time import process_s
from kvraft.cli.admin.local_cluster import ClusterError

OWN = "kvraft"
LOAD_SOURCES = SOURCES / "at_scale"
Starter = Callable[[], AbstractContextManager[Cluster]]


def installed() -> dict[str, Starter]:
    """Return the function that starts each installed store, by the store's name and version."""
    found: dict[str, Starter] = {OWN: kvraft_cluster}
    if binary := etcd.find_etcd():
        found[etcd.version(binary)] = partial(etcd_cluster, binary)
    return found


class Store:
    """A running cluster under load. It counts the elections that no killed leader explains."""

    def __init__(self, cluster: Cluster, load: "subprocess.Popen[str]") -> None:
        self.cluster, self.load = cluster, load
        self.is_own = isinstance(cluster, KvraftCluster)
        self._term = self.ask("status")["term"]
        self._unprovoked = 0

    def ask(self, action: str, **arguments: object) -> Any:
        """Run an action of the Go program, and return its response."""
        assert self.load.stdout is not None
        print(json.dumps({"action": action, **arguments}), file=self.load.stdin, flush=True)
        if not (line := self.load.stdout.readline()):
            raise ClusterError(f"the load program failed in {action}; see its error above")
        return json.loads(line)

    def leader(self) -> int:
        """Return the leader's position, after waiting for an election if necessary."""
        return int(self.ask("status")["leader"])

    def replace_leader(self) -> None:
        """Kill the leader, and start it again once another node leads."""
        before = self.ask("status")
        self._unprovoked += before["term"] - self._term
        self.cluster.kill(before["leader"])
        self._term = self.ask("status")["term"]
        self.cluster.start(before["leader"])

    def unprovoked_elections(self) -> int:
        """Return the number of terms that began although the leader's process was running."""
        return int(self._unprovoked + self.ask("status")["term"] - self._term)

    def processor_s(self) -> list[float]:
        """Return the processor time that each node has used since its process started."""
        return [process_s(self.cluster.pid(node)) for node in NODES]

    def processor_s_since(self, before: list[float]) -> list[float]:
        """Return the processor time that each node has used since a call of `processor_s`."""
        return [now - then for now, then in zip(self.processor_s(), before, strict=True)]

    def resident_bytes(self, node: int) -> float:
        """Return the resident memory of a node."""
        return memory_mib(self.cluster.pid(node), "VmRSS") * (1 << 20)


@contextmanager
def running(starter: Starter) -> Iterator[Store]:
    """Start a cluster and its load program, and stop both on exit."""
    with starter() as cluster:
        command, pipe = [str(build(LOAD_SOURCES)), *cluster.endpoints], subprocess.PIPE
        # Linux shares the processors between sessions, and each node has its own.
        load = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, start_new_session=True)
        with load:
            try:
                yield Store(cluster, load)
            finally:
                load.kill()
