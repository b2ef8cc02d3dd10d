"""Cluster configurations, and the majority arithmetic on their voters."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property


@dataclass(frozen=True)
class Configuration:
    """The names of a cluster's voters and learners.

    A voter that has lost its disk remains a voter, so the quorum size does not shrink. Its votes
    and acks are ignored until it has rejoined the cluster.
    """

    voters: frozenset[str]
    learners: frozenset[str] = frozenset()
    """Members that receive the log but never count towards a quorum."""

    @property
    def members(self) -> frozenset[str]:
        return self.voters | self.learners

    def others(self, name: str) -> tuple[str, ...]:
        """Return the sorted names of all members except `name`."""
        return tuple(sorted(self.members - {name}))

    @cached_property
    def majority(self) -> int:
        """The number of voters that form a majority."""
        return len(self.voters) // 2 + 1

    def is_quorum(self, names: Iterable[str]) -> bool:
        return len(self.voters.intersection(names)) >= self.majority

    def reached[Position: (int, float)](
        self, positions: Mapping[str, Position], start: Position
    ) -> Position:
        """Return the highest position (log index or time) that a majority of voters has reached.

        A voter that is missing from `positions` is at position `start`.
        """
        return sorted([positions.get(name, start) for name in self.voters])[-self.majority]
