"""What the members tell each other once a second: what they may hold, and how they are."""

from collections.abc import Mapping
from typing import NamedTuple

from kvraft.consensus.interface import Consensus, Hello
from kvraft.core.limits import RequestLimits
from kvraft.replica.forwarding import Report, encode

SINCE_VERSION = 4
"""The version of kvraft from which on nodes know this message."""
TEXT_BYTES = 4_096
"""Most bytes of warnings in a report."""


class PeerReport(NamedTuple):
    """The newest report of a peer."""

    age_ms: int
    report: Report


class Reports:
    """The newest report of each member, this one included."""

    def __init__(self, consensus: Consensus, name: str) -> None:
        self._consensus = consensus
        self._name = name
        self._newest: dict[str, tuple[float, Report]] = {}
        self._known_since: dict[str, float] = {}
        """Since when each peer that sends reports is known; it may hang before its first one."""

    def tell(self, report: Report, now: float) -> None:
        """Send a report to every peer that knows this message."""
        self._newest[self._name] = (0.0, report)
        report = shortened(report)
        self._forget_removed()
        for peer, hello in self._consensus.known_peers().items():
            if not says(hello):  # it may have gone back to an older version
                self._newest.pop(peer, None)
                self._known_since.pop(peer, None)
            elif peer != self._name:
                self._known_since.setdefault(peer, now)
                self._consensus.send_to_peer(peer, encode(report, with_codes=hello.reads_codes))

    def _forget_removed(self) -> None:
        members = {self._name, *(peer.name for peer in self._consensus.status().peers)}
        for said in (self._newest, self._known_since):
            for name in said.keys() - members:
                del said[name]

    def take(self, peer: str, report: Report, now: float) -> None:
        """Keep what a peer says."""
        self._newest[peer] = (now, report)

    def heard(self, now: float) -> Mapping[str, PeerReport]:
        """Return what each peer said last, and how long ago."""
        silent = {peer: (since, Report()) for peer, since in self._known_since.items()}
        return {
            peer: PeerReport(round((now - at) * 1000), report)
            for peer, (at, report) in (silent | self._newest).items()
            if peer != self._name
        }

    def memory_limits(self) -> Mapping[str, int]:
        """Return the memory that each member may use, as far as it is known.

        What it said last counts while it is away, too: it must fit when it comes back.
        """
        limits = {name: each.memory_limit for name, each in self._consensus.known_peers().items()}
        limits |= {name: report.memory_limit for name, (_, report) in self._newest.items()}
        return {name: limit for name, limit in limits.items() if limit}

    def state_limit(self, own: int) -> int:
        """Return the bytes of keys and values that the cluster accepts, by the voters' settings.

        It is what most of them say. One with another value, from a test or a smaller machine once,
        changes nothing when it leads.
        """
        voters = [peer.name for peer in self._consensus.status().peers if not peer.is_learner]
        others = [self._newest[name][1].state_limit for name in voters if name in self._newest]
        said = sorted([own, *others])
        if len(said) > (1 + len(voters)) // 2:
            return said[len(said) // 2]
        # Nodes of older versions say nothing; from others this one will hear within a second.
        return max(own, RequestLimits().state_bytes) if self._expected() else own

    def _expected(self) -> bool:
        known = self._consensus.known_peers().items()
        return any(name != self._name and says(hello) for name, hello in known)


def says(hello: Hello) -> bool:
    """Return whether a node knows reports."""
    return hello.command_version >= SINCE_VERSION


def shortened(report: Report) -> Report:
    """Return a report that fits into one piece on a peer link."""
    left, kept = TEXT_BYTES, []
    for problem in report.problems:
        size = len(problem.encode()) + 1
        if size <= left:
            left -= size
            kept.append(problem)
    return Report(report.memory_limit, report.state_limit, report.reaches_majority, tuple(kept))
