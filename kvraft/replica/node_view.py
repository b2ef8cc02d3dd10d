"""What the parts of the replica know about their node."""

from collections.abc import Callable
from dataclasses import dataclass

from kvraft.consensus.interface import Consensus
from kvraft.core.view import StoreView


@dataclass(slots=True)
class NodeView:
    name: str
    store: StoreView
    consensus: Consensus
    now: Callable[[], float]
    unix_ms: Callable[[], int]
    leader: str | None = None
    """The leader's name, if one is known. Only the replica changes it."""
