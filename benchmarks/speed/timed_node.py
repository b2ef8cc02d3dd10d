"""Runs the `kvraft` command, and records the processor time of its event loop's iterations.

Usage: `python -m benchmarks.speed.timed_node FILE serve ...`. After the signal `START`, FILE gets a
line for each iteration that is the longest so far, with its duration in milliseconds.
"""

import asyncio
import signal
import sys
import time
from pathlib import Path

from kvraft.cli.main import main

START = signal.SIGUSR2
TIMER_S = 0.001


def _record(file: Path, began: float, longest: float) -> None:
    """Run as a timer that is due again in the next iteration, unless that one is very short."""
    if (took := time.thread_time() - began) > longest:
        with file.open("a") as lines:
            lines.write(f"{took * 1000}\n")
    loop = asyncio.get_running_loop()
    loop.call_later(TIMER_S, _record, file, time.thread_time(), max(took, longest))


def _start(file: Path) -> None:
    """Start the timer. A signal handler runs on the loop's thread, so it finds the loop."""
    asyncio.get_running_loop().call_soon_threadsafe(_record, file, time.thread_time(), 0.0)


def longest_ms(file: Path) -> float:
    return max(map(float, file.read_text().split()))


if __name__ == "__main__":
    times = Path(sys.argv.pop(1))
    signal.signal(START, lambda *_: _start(times))
    main()
