"""Keeps the pauses of Python's garbage collector short, because nothing can interrupt them.

A full collection visits every object that is not frozen. With a large store, or with tens of
thousands of open calls, it would take as long as an election timeout. A node therefore freezes its
objects whenever its heap has grown.

Reference counting still frees a frozen object, but a reference cycle with a frozen object is never
freed. Calls, connections and state machines must not leave cycles behind. A node does not freeze
a heap of constant size again, so such a cycle cannot leak memory without limit under steady load.
"""

import gc
import sys
from collections.abc import Callable, Mapping
from typing import Final

THRESHOLDS: Final = 8_000, 0, 1
"""The arguments of `gc.set_threshold`. The calls of one full log entry need thousands of objects,
so a lower threshold starts collections that find no garbage. A full collection is due after 40,000
new objects.
"""
GROWTH: Final = 1.05
GROWTH_BLOCKS: Final = 50_000
"""The heap is frozen again when it has grown by 5 %, and by at least this many allocations."""
_FULL: Final = 2


class SurvivorFreezer:
    """A callback of the collector that freezes the survivors of a full collection."""

    def __init__(
        self,
        count_blocks: Callable[[], int] = sys.getallocatedblocks,
        freeze: Callable[[], None] = gc.freeze,
    ) -> None:
        self._count_blocks, self._freeze = count_blocks, freeze
        self._least_blocks = count_blocks()
        """The smallest size of the heap since it was last frozen."""

    def __call__(self, phase: str, info: Mapping[str, int]) -> None:
        if phase == "stop" and info["generation"] == _FULL:
            blocks = self._count_blocks()
            self._least_blocks = least = min(self._least_blocks, blocks)
            if blocks >= max(least * GROWTH, least + GROWTH_BLOCKS):
                self._least_blocks = blocks
                self._freeze()


def limit_pauses() -> None:
    """Configure the collector for the rest of the process's life."""
    gc.set_threshold(*THRESHOLDS)
    gc.callbacks.append(SurvivorFreezer())
