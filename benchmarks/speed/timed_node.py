"""Runs the `kvraft` command, and records the processor time of its event loop's iterations.

Usage: `python -m benchmarks.speed.timed_node FILE serve ...`. For each short interval, FILE gets a
line with the Unix time at which the interval began, and its longest iteration in milliseconds.
"""

import asyncio
import selectors
import sys
import time
from pathlib import Path

from kvraft.cli.main import main

INTERVAL_S = 0.25


class TimedSelector(selectors.DefaultSelector):
    """An iteration lasts from one poll for events to the next."""

    def __init__(self, file: Path) -> None:
        super().__init__()
        self._file, self._since = file, time.time()
        self._began, self._longest = time.thread_time(), 0.0

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        self._longest = max(self._longest, time.thread_time() - self._began)
        if (now := time.time()) - self._since >= INTERVAL_S:
            with self._file.open("a") as lines:
                lines.write(f"{self._since} {self._longest * 1000}\n")
            self._since, self._longest = now, 0.0
        self._began = time.thread_time()
        return super().select(timeout)


class TimedPolicy(asyncio.DefaultEventLoopPolicy):
    def __init__(self, file: Path) -> None:
        super().__init__()
        self._file = file

    def new_event_loop(self) -> asyncio.AbstractEventLoop:
        return asyncio.SelectorEventLoop(TimedSelector(self._file))


def longest_ms(file: Path, since: float) -> list[float]:
    """Return the longest iteration of each interval that began after the Unix time `since`."""
    lines = (map(float, line.split()) for line in file.read_text().splitlines())
    return [longest for began, longest in lines if began >= since]


if __name__ == "__main__":
    asyncio.set_event_loop_policy(TimedPolicy(Path(sys.argv.pop(1))))
    main()
