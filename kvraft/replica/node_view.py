"""The state of the replica that its parts read."""

from typing import Protocol

from kvraft.consensus.interface import Consensus
from kvraft.core.view import StoreView


class NodeView(Protocol):
    name: str
    store: StoreView
    leader: str | None
    consensus: Consensus

    def now(self) -> float: ...

    def unix_ms(self) -> int: ...
