"""The base classes of faults, and the types of their arguments."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from enum import Enum
from itertools import count
from random import Random
from typing import Any, ClassVar, Literal

from kvraft_chaos.cluster.local import Instrumentation
from kvraft_chaos.cluster.observer import ClusterError
from kvraft_chaos.cluster.target import Links, Target, Unsupported
from kvraft_chaos.cluster.topology import around, client_link, peer_link, peer_links
from kvraft_chaos.proxy.toxiproxy_client import STREAMS

# -- Arguments of faults: drawn at random for a plan, or read from a plan's file


ROLES = ("leader", "follower")
"""The roles by which a fault plan can select a node instead of naming it. The fault affects the
node that has the role when the fault starts.
"""


class Argument(ABC):
    @abstractmethod
    def draw(self, rng: Random, names: tuple[str, ...]) -> Any:
        """Return a random value for this fault argument, in a form that can be stored as JSON."""

    @abstractmethod
    def problem(self, value: Any, names: tuple[str, ...]) -> str | None:
        """Return a description of why the value is invalid, or None if it is valid."""


@dataclass(frozen=True, slots=True)
class NodeOrRole(Argument):
    """A fault argument that selects a node by its name or by its current role, such as `leader`."""

    roles: tuple[str, ...] = ROLES

    def draw(self, rng: Random, names: tuple[str, ...]) -> str:
        return rng.choice((*self.roles, rng.choice(names)))

    def problem(self, value: Any, names: tuple[str, ...]) -> str | None:
        if value in (*ROLES, *self.roles, *names):
            return None
        return f"a node ({', '.join(names)}) or a role ({', '.join(ROLES)}) is needed"


@dataclass(frozen=True, slots=True)
class Number(Argument):
    """An integer argument of a fault.

    Random values lie between `low` and `high`. A value that the user supplies must lie between
    `least` and `most`.
    """

    low: int
    high: int
    least: int = 0
    most: int = 1_000_000

    def draw(self, rng: Random, _names: tuple[str, ...]) -> int:
        return rng.randint(self.low, self.high)

    def problem(self, value: Any, _names: tuple[str, ...]) -> str | None:
        integer = isinstance(value, int) and not isinstance(value, bool)
        if integer and self.least <= value <= self.most:
            return None
        return f"an integer from {self.least} to {self.most} is needed"


@dataclass(frozen=True, slots=True)
class Choice(Argument):
    """A fault argument that is one of several fixed strings."""

    words: tuple[str, ...]

    def draw(self, rng: Random, _names: tuple[str, ...]) -> str:
        return rng.choice(self.words)

    def problem(self, value: Any, _names: tuple[str, ...]) -> str | None:
        return None if value in self.words else f"one of {', '.join(self.words)} is needed"


@dataclass(frozen=True, slots=True)
class Order(Argument):
    """A fault argument that lists all node names in some order."""

    def draw(self, rng: Random, names: tuple[str, ...]) -> list[str]:
        return rng.sample(names, len(names))

    def problem(self, value: Any, names: tuple[str, ...]) -> str | None:
        if _names_only(value) and sorted(value) == sorted(names):
            return None
        return f"a list of all nodes ({', '.join(names)}) in some order is needed"


@dataclass(frozen=True, slots=True)
class Minority(Argument):
    """A fault argument that lists at least one node, but fewer than half of the nodes."""

    def draw(self, rng: Random, names: tuple[str, ...]) -> list[str]:
        return sorted(rng.sample(names, rng.randint(1, (len(names) - 1) // 2)))

    def problem(self, value: Any, names: tuple[str, ...]) -> str | None:
        some = set(value) if _names_only(value) else set()
        if some and len(some) == len(value) and some <= set(names) and 2 * len(some) < len(names):
            return None
        return f"a list of fewer than half of the nodes ({', '.join(names)}) is needed"


def taking(**arguments: Argument) -> Mapping[str, Argument]:
    """Declare the arguments of a fault, as a mapping from argument name to argument type."""
    return arguments


def _names_only(value: Any) -> bool:
    return isinstance(value, list) and all(isinstance(name, str) for name in value)


# -- The fault interface. Each fault undoes only its own changes


class Cost(Enum):
    """The effect of an active fault on the availability of the cluster."""

    NOTHING = "every node still serves"
    MINORITY = "the affected nodes may be unavailable, but the others are a quorum"
    MAJORITY = "the cluster may lose its quorum"


FamilyName = Literal["disk", "clock", "process", "link", "partition", "duty", "other"]
SHORTEST_MS = 1_000
LONGEST_MS = 5_000
"""Usual maximum duration of a generated fault, which covers an election and a lease expiry."""


class Fault(ABC):
    """The base class of faults.

    Each subclass is a kind of fault, and each instance is one injection of it. Faults may overlap,
    even on the same link or node. The class declares all that runs, checks and reports need to know
    about the fault.
    """

    name: ClassVar[str]
    sentence: ClassVar[str]
    """The description of the fault that `kvraft chaos run --list` prints."""
    takes: ClassVar[Mapping[str, Argument]] = {}
    family: ClassVar[FamilyName] = "other"
    """The group whose colour the fault has in the timeline and the plots."""
    instrumentation: ClassVar[Instrumentation] = Instrumentation()
    """The support for disk or clock faults with which the nodes must be started."""
    on_actions: ClassVar[tuple[str, ...] | None] = None
    """The `--on` actions that the fault needs on an external cluster; None if it is not offered
    there. A fault that deletes data is never offered, nor is one that repeats an action rapidly.
    """
    costs: ClassVar[Cost] = Cost.NOTHING
    shortest_ms: ClassVar[int] = SHORTEST_MS
    """Minimum duration of this fault in a generated plan. A shorter fault would have no effect."""
    tick_ms: ClassVar[int | None] = None
    """For a periodic fault, the interval between its steps. None for other faults."""
    stops_nodes: ClassVar[bool] = False
    """Whether the affected nodes may be unable to respond at all, even with an error."""
    slows_nodes: ClassVar[bool] = False
    """Whether an affected leader may stay in office, and commit too slowly for the clients."""
    makes_nodes_exit: ClassVar[bool] = False
    """Whether an affected node may exit with a fatal error, which then counts as no crash."""
    pauses_client: ClassVar[bool] = False
    """Whether the fault pauses the client that its argument `client` selects."""

    affected: tuple[str, ...] = ()
    """The names of the nodes that the fault affects. They are set when the fault is injected."""
    cuts: frozenset[tuple[str, str]] = frozenset()
    """The links on which the fault now drops all data, each with the label of its toxics."""
    shortfall: str = ""
    """A remark for the run's summary, if only a part of the fault could be injected."""

    @staticmethod
    def needs() -> str | None:
        """Return the name of a required tool or feature that this machine lacks, or None.

        The fault is skipped if something is missing.
        """
        return None

    @classmethod
    def cost(cls, arguments: Mapping[str, Any]) -> Cost:
        """Return the fault's effect on availability with these arguments."""
        del arguments
        return cls.costs

    @classmethod
    def cuts_leader(cls, arguments: Mapping[str, Any]) -> bool:
        """Whether the fault is certain to cut the leader's links, which forces a failover."""
        del arguments
        return False

    @classmethod
    def draw(cls, rng: Random, names: tuple[str, ...]) -> Mapping[str, Any]:
        """Choose random arguments for this fault."""
        return {key: argument.draw(rng, names) for key, argument in cls.takes.items()}

    @abstractmethod
    def inject(self, cluster: Target, arguments: Mapping[str, Any]) -> str:
        """Start the fault, and return a short description of its target.

        The call blocks for less than a second. It raises `Unsupported` to skip the fault; any
        other exception makes the fault fail.
        """

    def select(self, cluster: Target, who: str) -> str:
        """Resolve a node's name, a role or `all`, and record the affected nodes."""
        node = resolve(cluster, who)
        self.affected = cluster.names if node == "all" else (node,)
        return node

    def tick(self, cluster: Target, number: int) -> None:  # noqa: B027 - most faults are not periodic
        """Perform the next step of a periodic fault. The steps are numbered from 1."""

    def confirm(self) -> None:  # noqa: B027 - most faults know their result at once
        """Before the heal, raise an error as `inject` does if the fault has had no effect."""

    @abstractmethod
    def heal(self, cluster: Target) -> None:
        """Undo this fault, and leave other active faults in place.

        This method is called once for each injection, even if the injection failed partway.
        """


# -- Faults that undo their actions
# A fault registers an undo action before each change, so that a partial change is undone too.
# Healing runs the undo actions in reverse order, and continues if one of them fails.


Stream = Literal["upstream", "downstream"]

_NUMBERS = count(1)
"""Numbers the faults, so that overlapping faults give their toxics different names."""


class ReversibleFault(Fault):
    """A fault that records an undo action for each change, and heals by running those actions."""

    def __init__(self) -> None:
        self._number = next(_NUMBERS)
        self._acts = ExitStack()

    def undo[**Arguments](
        self, act: Callable[Arguments, Any], *given: Arguments.args, **named: Arguments.kwargs
    ) -> None:
        """Register an action that undoes the change that the fault is about to make.

        The action must be safe to run even if the change fails.
        """
        self._acts.callback(act, *given, **named)

    def heal(self, cluster: Target) -> None:
        del cluster
        self._acts.close()

    # Network faults. Each Toxiproxy toxic has a unique name, so overlapping faults do not
    # interfere.

    def toxic(
        self,
        cluster: Target,
        link: str,
        kind: str,
        stream: Stream,
        attributes: Mapping[str, int],
        *,
        label: str = "",
    ) -> None:
        """Add a Toxiproxy toxic to a link. `label` distinguishes the toxics of one fault."""
        proxy, toxic = cluster.link(link), self._toxic(label, stream)
        self.undo(_take_off, cluster.proxies, proxy, toxic)
        cluster.proxies.add_toxic(proxy, kind, stream, attributes, toxic=toxic)

    def cut(self, cluster: Target, links: Iterable[str], *, label: str = "") -> None:
        """Drop all data silently: connections stay open, and new ones hang."""
        for link in links:
            for stream in STREAMS:
                self.toxic(cluster, link, "timeout", stream, {"timeout": 0}, label=label)
            self.cuts |= {(link, label)}

    def clear(self, cluster: Target, links: Iterable[str], *, label: str = "") -> None:
        """Remove this fault's Toxiproxy toxics from some links before the whole fault is healed."""
        for link in links:
            self.cuts -= {(link, label)}
            for stream in STREAMS:
                _take_off(cluster.proxies, cluster.link(link), self._toxic(label, stream))

    def _toxic(self, label: str, stream: Stream) -> str:
        return "-".join(part for part in (self.name, str(self._number), label, stream) if part)

    def switch_off(self, cluster: Target, link: str) -> None:
        """Close all connections of a link, and refuse new ones."""
        cluster.holds.take(f"off {link}", self)
        self.undo(self.switch_on, cluster, link)
        cluster.proxies.set_enabled(cluster.link(link), enabled=False)

    def switch_on(self, cluster: Target, link: str) -> None:
        if cluster.holds.release(f"off {link}", self):
            cluster.proxies.set_enabled(cluster.link(link), enabled=True)

    def take_down(self, cluster: Target, node: str) -> None:
        """Kill a node, and keep it stopped until this fault is healed."""
        if not cluster.running(node) and not cluster.holds.held(f"down {node}"):
            # Report a node that has crashed, because restarting it would hide the crash.
            raise ClusterError(f"{node} exited unexpectedly")
        self.keep_down(cluster, node)
        if cluster.running(node):
            cluster.kill(node)

    def keep_down(self, cluster: Target, node: str) -> None:
        cluster.holds.take(f"down {node}", self)
        self.undo(self.bring_up, cluster, node)

    def bring_up(self, cluster: Target, node: str) -> None:
        """Restart a node, unless another active fault requires it to stay stopped."""
        if cluster.holds.release(f"down {node}", self) and not cluster.running(node):
            cluster.start(node)

    def suspend(self, cluster: Target, node: str) -> None:
        """Suspend a node's process until this fault is healed."""
        if not cluster.running(node):
            raise Unsupported(f"{node} is not running")
        cluster.holds.take(f"paused {node}", self)
        self.undo(self._resume_node, cluster, node)
        cluster.pause(node)

    def _resume_node(self, cluster: Target, node: str) -> None:
        if cluster.holds.release(f"paused {node}", self) and cluster.running(node):
            cluster.resume(node)


def resolve(cluster: Target, who: str) -> str:
    """Return the node that a fault plan selects by name or by role (`leader` or `follower`).

    If no leader is found, the first node is treated as the leader.
    """
    if who not in ("leader", "follower"):
        return who
    leader = cluster.leader() or cluster.names[0]
    if who == "leader":
        return leader
    return cluster.names[(cluster.names.index(leader) + 1) % len(cluster.names)]


def links_out(cluster: Target, node: str) -> list[str]:
    return [peer_link(node, peer) for peer in cluster.names if peer != node]


def links_in(cluster: Target, node: str) -> list[str]:
    return [peer_link(peer, node) for peer in cluster.names if peer != node]


def links_of(cluster: Target, node: str, where: str) -> list[str]:
    """Return a node's client links or peer links. The node name `all` selects every node."""
    if where == "clients":
        return [client_link(each) for each in cluster.names if node in ("all", each)]
    if node == "all":
        return [peer_link(a, b) for a, b in peer_links(cluster.names)]
    return around(node, cluster.names)


def _take_off(proxies: Links, proxy: str, toxic: str) -> None:
    if toxic in proxies.toxics(proxy):
        proxies.remove_toxic(proxy, toxic)
