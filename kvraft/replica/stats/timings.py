"""Latency histograms of log writes, commits and reads, and the breakdown of slow requests."""

from collections import deque
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from kvraft.replica.stats.contention import Histogram

BOUNDS_S: Final = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5)
"""Upper bounds of the latency buckets, from a write on a fast disk to a request that times out."""
RECENT: Final = 256
"""Number of recent log entry timings kept for analysing slow requests (about 1 s under load)."""
PARTS: Final = ("queue", "fsync", "peers", "apply")
"""The phases into which the latency of a slow request is broken down."""


class _Span(NamedTuple):
    began: float
    ended: float


class _Applied(NamedTuple):
    """The timestamps of a log entry that this node proposed and applied as leader."""

    log_index: int
    proposed: float
    begun: float
    ended: float


class Timings:
    """Latency histograms since the node started, with one sample per log entry or read barrier."""

    def __init__(self, now: Callable[[], float]) -> None:
        self.now = now
        self.write = Histogram(BOUNDS_S)
        """Time to write and fsync the log."""
        self.commit = Histogram(BOUNDS_S)
        """Time from proposing an entry to having applied it; measured only on the leader."""
        self.apply = Histogram(BOUNDS_S)
        self.barrier = Histogram(BOUNDS_S)
        """Duration of read barriers (ReadIndex rounds)."""
        self._writes: deque[_Span] = deque(maxlen=RECENT)
        self._entries: deque[_Applied] = deque(maxlen=RECENT)
        self._barriers: deque[_Span] = deque(maxlen=RECENT)

    def on_written(self, seconds: float) -> None:
        ended = self.now()
        self.write.add(seconds)
        self._writes.append(_Span(ended - seconds, ended))

    def on_applied(self, log_index: int, begun: float, proposed: float | None) -> None:
        """Record the time taken to apply an entry, and to commit it if this node proposed it."""
        ended = self.now()
        self.apply.add(ended - begun)
        if proposed is not None:
            self.commit.add(ended - proposed)
            self._entries.append(_Applied(log_index, proposed, begun, ended))

    def on_confirmed(self, began: float) -> None:
        ended = self.now()
        self.barrier.add(ended - began)
        self._barriers.append(_Span(began, ended))

    def of_command(self, began: float, log_index: int) -> Mapping[str, float] | None:
        """Split a write's latency into phases. Return None if its timings are no longer kept."""
        for entry in reversed(self._entries):
            if entry.log_index == log_index:
                written = sum(
                    max(0.0, min(each.ended, entry.begun) - max(each.began, entry.proposed))
                    for each in self._writes
                )
                return {
                    "queue": max(0.0, entry.proposed - began),
                    "fsync": written,
                    "peers": max(0.0, entry.begun - entry.proposed - written),
                    "apply": entry.ended - entry.begun,
                }
        return None

    def of_read(self, began: float) -> Mapping[str, float] | None:
        """Split a read's latency into the wait for its read barrier and the barrier itself."""
        for each in self._barriers:
            if each.began >= began:
                return {"queue": each.began - began, "peers": each.ended - each.began}
        return None
