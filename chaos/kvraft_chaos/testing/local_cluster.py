"""A local cluster of three nodes for users' tests, and its faults."""

import os
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Literal, Self

from kvraft import platforms
from kvraft_chaos.cluster.access import Access
from kvraft_chaos.cluster.local import ChaosCluster
from kvraft_chaos.cluster.observer import ClusterError
from kvraft_chaos.cluster.target import Target
from kvraft_chaos.cluster.topology import NODES, client_link, peer_link, peer_links
from kvraft_chaos.nemesis.fault import ReversibleFault
from kvraft_chaos.proxy.toxiproxy_client import embedded_server
from kvraft_client import Client
from kvraft_client._config.credential import VARIABLES

LEADER_SECONDS = 10.0
"""Timeout for finding a leader. It covers several elections, so reaching it means that the cluster
has no quorum.
"""


class _Links(ReversibleFault):
    """Tracks the network changes that one injected fault has made, so that they can be undone."""

    name = "test"
    sentence = "whatever the test asks for"

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        """Do nothing, because the methods of `LocalCluster` apply the network changes
        themselves.
        """
        del cluster, arguments
        return ""


class Fault:
    """An injected fault, returned by `partition`, `lose_replies`, `delay` and `pause`.

    The fault is active from its creation until `heal` is called or its `with` block exits.
    """

    def __init__(self, undo: Callable[[], None], *nodes: str) -> None:
        self.nodes: tuple[str, ...] = nodes
        """The names of the affected nodes."""
        self._undo = ExitStack()
        self._undo.callback(undo)

    def heal(self) -> None:
        """Remove the fault. Further calls have no effect."""
        self._undo.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exc: object) -> None:
        self.heal()


class LocalCluster:
    """A cluster of three node processes on this machine, with fault injection.

    Use `with LocalCluster(folder) as cluster:`, or the pytest fixture `kvraft_cluster`. Entering
    the block starts the nodes and waits for a leader. Leaving the block kills the nodes.

    The nodes are named `n1`, `n2` and `n3`. In every method except `log`, you can also pass
    `"leader"` as the node name to select the current leader. An unknown name raises `ClusterError`.

    All connections, between nodes and from clients to nodes, go through a proxy in this process.
    The methods block and are not thread-safe. In an asyncio test, call them with
    `asyncio.to_thread`.

    Args:
        folder: The directory for the nodes' data and log files. It is not deleted afterwards.
    """

    def __init__(self, folder: Path | str) -> None:
        self.folder = Path(folder)
        """The directory that contains each node's data directory and log file."""
        self._stack = ExitStack()
        self._started: ChaosCluster | None = None

    def __enter__(self) -> Self:
        if not platforms.IS_UNIX:
            raise ClusterError(platforms.NO_NODES)
        with ExitStack() as stack:
            proxies = stack.enter_context(embedded_server(seed=os.getpid()))
            self._started = stack.enter_context(ChaosCluster(self.folder, proxies))
            stack.callback(self._started.kill_all)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_exc: object) -> None:
        self._stack.close()

    @property
    def _nodes(self) -> ChaosCluster:
        if self._started is None:
            raise ClusterError("not started: use `with LocalCluster(folder) as cluster:`")
        return self._started

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the nodes."""
        return NODES

    @property
    def endpoints(self) -> str:
        """The proxied addresses of all nodes, for `Client`, `AsyncClient` or `KVRAFT_ENDPOINTS`."""
        return self._nodes.endpoints

    def endpoint(self, name: str) -> str:
        """Return the proxied address of one node, for a client that must use only that node.

        Args:
            name: The name of the node, or `"leader"`.
        """
        return self._nodes.endpoint(self._named(name))

    def client(self, **options: Any) -> Client:
        """Create a `Client` for all nodes. The client is closed when the cluster stops.

        Args:
            **options: Keyword arguments for `Client`. If they include no credential, the client
                uses the token that `enable_access` created, if that method has been called.
        """
        if options.keys().isdisjoint(VARIABLES):
            options["token"] = self._nodes.access.given.get("token", "")
        return self._stack.enter_context(Client(self.endpoints, **options))

    def enable_access(self) -> str:
        """Create the user `admin`, switch access control on, and return that user's token.

        The cluster's own methods use the token from then on. Repeating the call has no effect.
        """
        if not self._nodes.access.given:
            with Client(self.endpoints, token="", timeout=LEADER_SECONDS) as kv:
                kv.access.add_user("admin", roles="admin")
                self._nodes.use(Access({"token": kv.access.create_token("admin").secret}))
            with self._nodes.access.client(self.endpoints, timeout=LEADER_SECONDS) as kv:
                what = "every node has reported on its peer port"
                self._nodes.wait(lambda: not kv.access.status().obstacles, LEADER_SECONDS, what)
                kv.access.set_mode("on")
        return str(self._nodes.access.given["token"])

    def log(self, name: str) -> str:
        """Return the text that a node has logged so far.

        Args:
            name: The name of the node.
        """
        return self._nodes.nodes[name].log.read_text(errors="replace")

    def leader(self, *, other_than: str | None = None) -> str:
        """Wait until the cluster has a leader, and return the leader's name.

        Args:
            other_than: The name of a node to ignore, such as a former leader that is partitioned.

        Raises:
            ClusterError: No leader was found within 10 seconds.
        """
        among = [name for name in self.names if name != other_than]
        return self._nodes.wait_for_leader(among, LEADER_SECONDS)

    def wait_ready(self) -> None:
        """Wait until all running nodes follow the same leader.

        Raises:
            ClusterError: The nodes did not agree within 60 seconds, or a node exited unexpectedly.
        """
        self._nodes.wait_ready()

    def partition(self, *sides: str | Sequence[str], clients: bool = False) -> Fault:
        """Partition the network between groups of nodes.

        The nodes that you do not name form one more group, so `partition("n1")` isolates n1. Data
        between groups is dropped silently.

        Args:
            *sides: The groups. Each group is a node name or a sequence of node names.
            clients: Whether to cut the named nodes off from clients too. By default, clients can
                still reach every node.

        Returns:
            The active fault.

        Raises:
            ClusterError: No node was named.
        """
        named = [[self._named(n) for n in ([s] if isinstance(s, str) else s)] for s in sides]
        side_of = {name: number for number, side in enumerate(named) for name in side}
        if not side_of:
            raise ClusterError("a partition needs at least one node's name")
        cut = [
            peer_link(a, b)
            for a, b in peer_links(self.names)
            if side_of.get(a, -1) != side_of.get(b, -1)
        ]
        cut += [client_link(name) for name in side_of if clients]
        links = _Links()
        fault = Fault(lambda: links.heal(self._nodes), *side_of)
        links.cut(self._nodes, cut)
        return fault

    def lose_replies(self, *names: str) -> Fault:
        """Drop the responses that nodes send to clients.

        The requests of a client that has already made a write still arrive and take effect. A new
        client gets no response when it connects, and so never sends its write. To test a function
        that opens its own client, use `MemoryStore.lose_answer`.

        The affected connections hang while the fault is active, and are closed when it is healed.

        Args:
            *names: The nodes whose responses are dropped. The default is all nodes.

        Returns:
            The active fault.
        """
        chosen = [self._named(name) for name in names or self.names]
        links = _Links()
        fault = Fault(lambda: links.heal(self._nodes), *chosen)
        for name in chosen:
            links.toxic(self._nodes, client_link(name), "timeout", "downstream", {"timeout": 0})
        return fault

    def delay(
        self, latency_ms: int, *names: str, where: Literal["clients", "peers"] = "clients"
    ) -> Fault:
        """Add latency to the connections of some nodes.

        Args:
            latency_ms: The added latency in milliseconds.
            *names: The affected nodes. The default is all nodes.
            where: `"clients"` delays the requests that clients send to these nodes. `"peers"`
                delays the messages between these nodes and their peers, in both directions.

        Returns:
            The active fault.
        """
        chosen = [self._named(name) for name in names or self.names]
        links = _Links()
        fault = Fault(lambda: links.heal(self._nodes), *chosen)
        slow = [client_link(name) for name in chosen]
        if where == "peers":
            slow = [
                peer_link(a, b) for a, b in peer_links(self.names) if a in chosen or b in chosen
            ]
        for link in slow:
            links.toxic(self._nodes, link, "latency", "upstream", {"latency": latency_ms})
        return fault

    def kill(self, name: str) -> str:
        """Kill a node with SIGKILL. The node stays down until `restart` or `heal` is called.

        Args:
            name: The name of the node, or `"leader"`.

        Returns:
            The name of the killed node.

        Raises:
            ClusterError: The node is not running.
        """
        name = self._named(name)
        self._nodes.kill(name)
        return name

    def kill_leader(self) -> str:
        """Kill the current leader with SIGKILL, and return its name."""
        return self.kill("leader")

    def restart(self, name: str) -> None:
        """Start a node with its existing data. If the node is running, kill it first.

        This method does not wait until the node serves requests. Call `wait_ready` for that.

        Args:
            name: The name of the node, or `"leader"`.
        """
        self._nodes.restart(self._named(name))

    def pause(self, name: str) -> Fault:
        """Suspend a node with SIGSTOP. Its connections stay open, but it does not respond.

        Args:
            name: The name of the node, or `"leader"`.

        Returns:
            The active fault. Healing it resumes the node.

        Raises:
            ClusterError: The node is not running.
        """
        name = self._named(name)
        self._nodes.pause(name)
        return Fault(lambda: self._resume(name), name)

    def _resume(self, name: str) -> None:
        if self._nodes.running(name):
            self._nodes.resume(name)

    def heal(self) -> None:
        """Remove all faults, restart killed nodes, and wait until all nodes follow one leader."""
        self._nodes.repair()
        self.wait_ready()

    def _named(self, name: str) -> str:
        if name == "leader":
            return self.leader()
        if name not in self.names:
            raise ClusterError(f"unknown node {name!r}: use {', '.join(self.names)} or leader")
        return name
