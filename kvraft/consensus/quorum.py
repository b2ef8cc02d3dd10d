"""Who the members of the cluster are, and what is a majority of them."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import cached_property
from typing import TypeVar

Position = TypeVar("Position", int, float)


@dataclass(frozen=True)
class Configuration:
    """The members of a cluster, by name.

    A member that counts for nothing at the moment, because it rejoins or has lost its place in the
    member table, remains a voter: a majority is as large as before, and has to do without it. Whose
    answers count is decided as they arrive (`Membership.counts`).
    """

    voters: frozenset[str]
    learners: frozenset[str] = frozenset()
    """Members that receive the log and never count."""

    @property
    def members(self) -> frozenset[str]:
        """Voters and learners."""
        return self.voters | self.learners

    def others(self, name: str) -> tuple[str, ...]:
        """Return all members but one, by name."""
        return tuple(sorted(self.members - {name}))

    @cached_property
    def majority(self) -> int:
        """How many voters are a majority."""
        return len(self.voters) // 2 + 1

    def is_quorum(self, names: Iterable[str]) -> bool:
        """Return whether a majority of the voters is among these names."""
        return len(self.voters.intersection(names)) >= self.majority

    def reached(self, positions: Mapping[str, Position], start: Position) -> Position:
        """Return the highest position that a majority has reached.

        `start`: the position of those that are not in `positions`.
        """
        return sorted([positions.get(name, start) for name in self.voters])[-self.majority]
