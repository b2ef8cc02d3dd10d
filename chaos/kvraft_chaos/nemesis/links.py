"""Network faults: partitions, degraded links and flapping links."""

from collections.abc import Mapping
from typing import Any, ClassVar

from kvraft_chaos.cluster.target import Target
from kvraft_chaos.cluster.topology import across, around, client_link, peer_link, peer_links
from kvraft_chaos.nemesis.fault import (
    ROLES,
    Choice,
    Cost,
    Minority,
    NodeOrRole,
    Number,
    Order,
    ReversibleFault,
    links_in,
    links_of,
    links_out,
    taking,
)
from kvraft_chaos.proxy.toxiproxy_client import STREAMS

# -- Partitions, which drop all data on some peer links


class _Partition(ReversibleFault):
    family = "partition"
    on_actions: ClassVar[tuple[str, ...] | None] = ("cut",)
    costs = Cost.MINORITY


class Halves(_Partition):
    name = "halves"
    sentence = "the nodes are split into two groups that cannot reach each other"
    takes = taking(side=Minority())

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        side = set(arguments["side"])
        self.affected = tuple(arguments["side"])
        others = [name for name in cluster.names if name not in side]
        self.cut(cluster, across(side, cluster.names))
        return f"{' '.join(sorted(side))} | {' '.join(others)}"


class _Isolated(_Partition):
    role: ClassVar[str]

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        del arguments
        node = self.select(cluster, self.role)
        # Cut peer by peer, so that a leader keeps its quorum until the last links. The probes then
        # reach it before it steps down, even if the cuts are slow.
        for peer in cluster.names:
            if peer != node:
                self.cut(cluster, _both_ways(node, peer))
        return f"{node} isolated"


class IsolateLeader(_Isolated):
    name = "isolate-leader"
    sentence = "the leader is cut off from all other nodes, but not from its clients"
    role = "leader"

    @classmethod
    def cuts_leader(cls, arguments: Mapping[str, Any]) -> bool:
        del arguments
        return True


class IsolateFollower(_Isolated):
    name = "isolate-follower"
    sentence = "a follower is cut off from all other nodes, but not from its clients"
    role = "follower"


class _NodeCut(_Partition):
    """A fault that cuts links of the node that its argument `node` selects."""

    @classmethod
    def cuts_leader(cls, arguments: Mapping[str, Any]) -> bool:
        return bool(arguments["node"] == "leader")


class OneWay(_NodeCut):
    name = "one-way"
    sentence = "all peer messages from a node (out) or to a node (in) are dropped"
    takes = taking(node=NodeOrRole(), direction=Choice(("in", "out")))

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        node = self.select(cluster, arguments["node"])
        if arguments["direction"] == "out":
            self.cut(cluster, links_out(cluster, node))
            return f"messages from {node} are dropped"
        self.cut(cluster, links_in(cluster, node))
        return f"messages to {node} are dropped"


class Bridge(_Partition):
    name = "bridge"
    sentence = "the nodes are split into two groups, connected only through one node"
    takes = taking(order=Order())

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        bridge, *others = arguments["order"]
        left, right = others[: len(others) // 2], others[len(others) // 2 :]
        # Only the right group counts as unavailable, because the left group and the bridge node
        # still form a majority.
        self.affected = tuple(right)
        self.cut(cluster, [link for a in left for b in right for link in _both_ways(a, b)])
        return f"{' '.join(left)} - {bridge} - {' '.join(right)}"


class Ring(_Partition):
    name = "ring"
    sentence = "the nodes form a ring, and each can reach only the next one"
    takes = taking(order=Order())
    costs = Cost.MAJORITY

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        order = arguments["order"]
        self.affected = tuple(order)
        after = dict(zip(order, [*order[1:], order[0]], strict=True))
        self.cut(cluster, [peer_link(a, b) for a, b in peer_links(cluster.names) if after[a] != b])
        return " > ".join([*order, order[0]])


class Disconnect(_NodeCut):
    name = "disconnect"
    sentence = "a node loses its network: neither peers nor clients can reach it"
    takes = taking(node=NodeOrRole())
    on_actions = None

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        node = self.select(cluster, arguments["node"])
        self.cut(cluster, [client_link(node), *around(node, cluster.names)])
        return node


def _both_ways(a: str, b: str) -> list[str]:
    return [peer_link(a, b), peer_link(b, a)]


# -- Slow or lossy links to peers or clients


ANY = NodeOrRole((*ROLES, "all"))
WHERE = Choice(("peers", "clients"))


class _BadLinks(ReversibleFault):
    """A network fault on the client connections or peer connections of one node or of all nodes."""

    family = "link"
    on_actions = ()
    slows_nodes = True
    costs_of_all: ClassVar[Cost] = Cost.MAJORITY
    """The cost of the fault on all nodes: MINORITY if it only slows the quorum down."""

    @classmethod
    def cost(cls, arguments: Mapping[str, Any]) -> Cost:
        """Return the fault's effect on the cluster's availability.

        Degrading one node's client connections has no effect, because clients switch to another
        node.
        """
        if arguments["node"] == "all":
            return cls.costs_of_all
        return Cost.NOTHING if arguments["where"] == "clients" else Cost.MINORITY


class _Toxics(_BadLinks):
    """A fault that adds one type of Toxiproxy toxic to both directions of the affected links."""

    def add_toxics(
        self, cluster: Target, arguments: Mapping[str, Any], kind: str, **attributes: int
    ) -> str:
        node, where = self.select(cluster, arguments["node"]), arguments["where"]
        for link in links_of(cluster, node, where):
            for stream in STREAMS:
                self.toxic(cluster, link, kind, stream, attributes)
        return f"{where} of {node}"


class Delay(_Toxics):
    name = "delay"
    costs_of_all = Cost.MINORITY
    sentence = "messages are delayed, with latency and jitter in each direction"
    takes = taking(
        node=ANY,
        where=WHERE,
        latency_ms=Number(20, 300, most=60_000),
        jitter_ms=Number(0, 100, most=60_000),
    )

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        latency, jitter = arguments["latency_ms"], arguments["jitter_ms"]
        whom = self.add_toxics(cluster, arguments, "latency", latency=latency, jitter=jitter)
        return f"{whom}: {latency} +/- {jitter} ms"


class Bandwidth(_Toxics):
    name = "bandwidth"
    sentence = "a link has little bandwidth"
    takes = taking(node=ANY, where=WHERE, kb_per_s=Number(5, 60, least=1))

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        rate = arguments["kb_per_s"]
        return f"{self.add_toxics(cluster, arguments, 'bandwidth', rate=rate)}: {rate} KB/s"


class Slicing(_Toxics):
    name = "slicing"
    costs_of_all = Cost.MINORITY
    sentence = "data arrives in small pieces, with pauses in between"
    takes = taking(
        node=ANY,
        where=WHERE,
        bytes=Number(64, 512, least=1),
        pause_us=Number(100, 2_000),
    )

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        size, pause_us = arguments["bytes"], arguments["pause_us"]
        whom = self.add_toxics(
            cluster,
            arguments,
            "slicer",
            average_size=size,
            size_variation=size // 2,
            delay=pause_us,
        )
        return f"{whom}: about {size} bytes, then {pause_us} us"


class Resets(_Toxics):
    name = "resets"
    sentence = "every connection is reset shortly after it opens"
    takes = taking(node=ANY, where=WHERE, after_ms=Number(50, 1_000, most=60_000))

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        after = arguments["after_ms"]
        return (
            f"{self.add_toxics(cluster, arguments, 'reset_peer', timeout=after)}: after {after} ms"
        )


class HalfOpen(_BadLinks):
    name = "half-open"
    sentence = "connections stay open and requests are processed, but no reply comes back"
    takes = taking(node=ANY, where=WHERE)

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        node, where = self.select(cluster, arguments["node"]), arguments["where"]
        links = links_of(cluster, node, where)
        for link in links:
            self.toxic(cluster, link, "timeout", "downstream", {"timeout": 0})
        if where == "peers":  # downstream carries only handshakes; a node replies on its own links
            replies = links if node == "all" else links_out(cluster, node)
            self.cut(cluster, replies, label="replies")
        return f"{where} of {node}"


class Flapping(ReversibleFault):
    name = "flapping"
    sentence = "the links of a node go down and up several times a second"
    takes = taking(node=NodeOrRole())
    family = "partition"
    costs = Cost.MINORITY
    slows_nodes = True
    where = "peers"
    tick_ms: ClassVar[int | None] = 300
    """Interval at which the links go down or come up. It is shorter than the election timeout, so
    the cluster never stabilizes.
    """

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        node = self.select(cluster, arguments["node"])
        self._links = links_of(cluster, node, self.where)
        for link in self._links:
            self.switch_off(cluster, link)
        return node

    def tick(self, cluster: Target, number: int) -> None:
        act = self.switch_on if number % 2 else self.switch_off
        for link in self._links:
            act(cluster, link)


class SwizzleClog(ReversibleFault):
    """Disconnects the nodes one by one, then reconnects them in a different order.

    The idea comes from FoundationDB's simulator, where it finds bugs that plain partitions miss.
    """

    name = "swizzle-clog"
    sentence = "nodes lose their links one after another, and regain them in another order"
    takes = taking(clog=Order(), unclog=Order())
    family = "partition"
    costs = Cost.MAJORITY
    tick_ms: ClassVar[int | None] = 400
    shortest_ms = 3_000
    """This minimum is long enough to disconnect and reconnect every node."""

    def __init__(self) -> None:
        super().__init__()
        self._ahead: list[tuple[bool, str]] = []

    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        self.affected = tuple(arguments["clog"])
        self._ahead = [(True, node) for node in arguments["clog"]]
        self._ahead += [(False, node) for node in arguments["unclog"]]
        self.tick(cluster, 0)
        return f"{' '.join(arguments['clog'])}, back {' '.join(arguments['unclog'])}"

    def tick(self, cluster: Target, number: int) -> None:
        del number
        if not self._ahead:
            return
        clog, node = self._ahead.pop(0)
        links = [*links_of(cluster, node, "clients"), *links_of(cluster, node, "peers")]
        if clog:
            self.cut(cluster, links, label=node)
        else:
            self.clear(cluster, links, label=node)
