"""The state of the replica that its parts read."""

from typing import Protocol

from kvraft.consensus.interface import Consensus
from kvraft.core.machine import StateMachine


class NodeView(Protocol):
    name: str
    machine: StateMachine
    """A snapshot install replaces the state machine, so a part must not keep it."""
    leader: str | None
    consensus: Consensus

    def now(self) -> float: ...

    def unix_ms(self) -> int: ...
