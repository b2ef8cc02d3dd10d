"""Describes the machine: its processor, its file system with the fsync time, and Python."""

import os
import platform
import statistics
import tempfile
import time
from contextlib import suppress
from functools import cache
from pathlib import Path

from kvraft.node.file_system import IN_MEMORY, file_system

FSYNCS = 50
RECORD = b"\0" * 300
"""About the size of a log record for a write of 256 bytes."""
JOURNALED, UNJOURNALED = "ext4 with a journal", "ext4 without a journal"
SYS = Path("/sys")


def describe() -> str:
    """Return the machine's hardware, Python version and fsync latency."""
    loop = " on a loop device" if (_device() / "loop").exists() else ""
    return (
        f"{os.cpu_count()} cores of {_processor()}, {data_file_system()}{loop}, "
        f"a median fdatasync of {_fsync_ms():.2f} ms, Python {platform.python_version()}"
    )


def data_file_system() -> str:
    """Describe the file system of the temporary directory, where all stores keep their data."""
    kind = file_system(Path(tempfile.gettempdir()))
    if kind in IN_MEMORY:
        return f"{kind} (in memory, so fsync is free; set TMPDIR to a disk)"
    if kind in ("ext3", "xfs"):
        return f"{kind} with a journal"
    if kind == "ext4":
        with suppress(OSError):
            task = (SYS / "fs/ext4" / _device().name / "journal_task").read_text()
            return UNJOURNALED if task.strip() == "<none>" else JOURNALED
    return f"{kind} (journal unknown)"


def _device() -> Path:
    number = Path(tempfile.gettempdir()).stat().st_dev
    return (SYS / f"dev/block/{os.major(number)}:{os.minor(number)}").resolve()


def _processor() -> str:
    try:
        lines = Path("/proc/cpuinfo").read_text().splitlines()
    except OSError:
        return platform.processor()
    names = [line.partition(":")[2].strip() for line in lines if line.startswith("model name")]
    return names[0] if names else platform.machine()


@cache
def _fsync_ms() -> float:
    """Measure once, so that all tables of a run describe the machine in the same words."""
    took = []
    with tempfile.TemporaryFile() as file:
        for _ in range(FSYNCS):
            file.write(RECORD)
            file.flush()
            begun = time.perf_counter()
            os.fdatasync(file.fileno())
            took.append((time.perf_counter() - begun) * 1_000)
    return statistics.median(took)
