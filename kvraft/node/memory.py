"""The memory limit and the memory usage of this process, as the operating system reports them.

Linux kills a process without warning if it exceeds the memory of its cgroup or machine.
"""

import ctypes
import os
import re
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath

from kvraft import platforms
from kvraft.replica.limits import is_memory_ample

OTHERS_SHARE = 8
"""One eighth of the machine's memory is reserved for the kernel and other programs."""
LIMITS = {"RLIMIT_RSS": "", "RLIMIT_DATA": "VmData:", "RLIMIT_AS": "VmSize:"}
"""Maps each memory rlimit to the /proc/self/status field that shows its usage. RLIMIT_RSS (`ulimit
-m`) is included although Linux does not enforce it, because operators use it to set a node's memory
budget. The other two limit address space, of which an idle node reserves 750 MiB.
"""
_NAMES = {"cgroup2": ("memory.max", "memory.high"), "cgroup": ("memory.limit_in_bytes",)}
"""The files that hold a cgroup's memory limit, for cgroup v2 and v1. `memory.high` counts as a
limit, because the kernel almost halts the processes of a cgroup that exceeds it.
"""

LAST_SHARE = 32
"""A node that is loading its data exits when only 1/32 of its memory limit is left."""
POLL_S = 0.02
"""Interval between memory checks during loading. Usage grows by a few MiB in that time."""

MMAP_BYTES = 512 << 10
"""Minimum size of the allocations for which malloc uses mmap, and so returns memory to the OS when
they are freed. With glibc's default, large log entries wasted about 10 % of the memory. Keep the
value above asyncio's 256 KiB read buffer, or each network read costs three more system calls.
"""
TRIM_BYTES = 4 << 20
"""The allocator shrinks the heap only when this much memory is free at its end."""
AMPLE_FACTOR = 8
"""Both sizes are this much larger while memory is ample. Otherwise, each copy of a large value, log
entry or response costs a page fault for every 4 KiB.
"""
GROWTH_SHARE, LIMIT_SHARE = 8, 32
"""The heap's gaps are returned when memory use has grown by 1/8, or by 1/32 of the limit."""
SHRINK_SHARE = 32
"""They are also returned when the store has shrunk by 1/32, and by at least `TRIM_BYTES`."""
RETURNS = 2
"""Number of times that they are then returned, because old records are freed gradually."""
_TRIM_THRESHOLD, _MMAP_THRESHOLD = -1, -3  # parameter numbers of mallopt(3)
_MADV_COLLAPSE = 25
_HEAP = re.compile(rb"(?m)^(\w+)-(\w+) rw-p \w+ 00:00 0 +(?:\[heap])?\n(?:.*\n)*?Rss: +(\d+) kB")
"""Finds the start, end and resident size of each heap or anonymous mapping in /proc/self/smaps."""
UNUSED_SHARE = 8
"""A mapping moves to huge pages only if at most 1/8 of it is unused, because all of it becomes
resident. This rule leaves out the stacks of threads.
"""


def release_freed_memory(factor: int = 1) -> None:
    """Make the allocator return freed memory to the OS promptly. Call this early at startup.

    A larger `factor` lets the allocator keep larger buffers for reuse.
    """
    with suppress(OSError, AttributeError):  # only glibc has mallopt
        adjust = ctypes.CDLL(None).mallopt
        adjust(_MMAP_THRESHOLD, MMAP_BYTES * factor)
        adjust(_TRIM_THRESHOLD, TRIM_BYTES * factor)


def return_gaps() -> None:
    """Return free pages in the middle of the heap to the OS, which malloc never does by itself.

    The call blocks for 3 to 11 ms in a store with 100,000 keys, and for about 40 ms if it returns
    300 MiB. It visits every gap each time, which takes 60 ms for 500,000 gaps.
    """
    with suppress(OSError, AttributeError):
        ctypes.CDLL(None).malloc_trim(0)


def use_huge_pages() -> None:
    """Move the present heap to huge pages, if the kernel can (Linux 6.1). Call this once, before
    the node loads its data.

    A lone write touches objects all over the heap, so much of its time goes into TLB misses. Later
    allocations get ordinary pages, so that the data's memory can still be returned page by page.
    """
    with suppress(OSError, AttributeError):
        advise = ctypes.CDLL(None).madvise
        for low, high, resident_kib in _HEAP.findall(Path("/proc/self/smaps").read_bytes()):
            start, size = int(low, 16), int(high, 16) - int(low, 16)
            if size - (int(resident_kib) << 10) <= size // UNUSED_SHARE:
                advise(ctypes.c_void_p(start), ctypes.c_size_t(size), _MADV_COLLAPSE)


class Allocator:
    """Lets the allocator reuse large buffers while memory is ample.

    Large values then live in the heap, and leave gaps when they are deleted. Python's small objects
    cannot fill these gaps, so the gaps are returned as soon as the node grows.
    """

    def __init__(self) -> None:
        self._is_ample = self._has_been_ample = False
        self._least_used = 0  # since the gaps were last returned

    def adapt(self, used: int, limit: int) -> None:
        """Follow the use and the limit of memory. Call this at least once a second."""
        if is_memory_ample(used, limit) != self._is_ample:
            self._is_ample = not self._is_ample
            release_freed_memory(AMPLE_FACTOR if self._is_ample else 1)
        if not self._has_been_ample:
            self._has_been_ample, self._least_used = self._is_ample, used
            return
        self._least_used = min(self._least_used, used)
        # A step below the size of the kept buffers would return them again and again.
        step = min(max(used // GROWTH_SHARE, TRIM_BYTES * AMPLE_FACTOR), limit // LIMIT_SHARE)
        if limit and used - self._least_used > step:
            return_gaps()
            self._least_used = resident_bytes()


ALLOCATOR = Allocator()
"""The allocator of this process. `MemoryWatchdog` adapts it until the node has loaded its data."""


class FreedMemory:
    """Returns the heap's gaps after the store has shrunk, and avoids that stall at other times."""

    def __init__(self) -> None:
        self._most_stored = 0  # since the store last shrank
        self._returns_due = RETURNS  # loading the data has left about 30 MiB

    def note(self, stored: int) -> None:
        """Follow the size of the keys and the history. Call this about once a second."""
        self._most_stored = max(self._most_stored, stored)
        if self._most_stored - stored > max(TRIM_BYTES, self._most_stored // SHRINK_SHARE):
            self._most_stored = stored
            self.expect()

    def expect(self) -> None:
        """Record that much memory is being freed."""
        self._returns_due = RETURNS

    def return_if_due(self) -> None:
        """Return the gaps if memory was freed recently. Call this every few seconds."""
        if self._returns_due:
            self._returns_due -= 1
            return_gaps()


def allowed_bytes(root: Path = Path("/")) -> int:
    """Return the lowest memory limit that applies to this process in bytes, or 0 if unknown."""
    found = [
        max(limit - _reserved(counted), 1)
        for each, counted in LIMITS.items()
        if (limit := platforms.soft_limit(each)) is not None
    ]
    with suppress(OSError, ValueError):
        found += _of_groups(root / "proc/self", root)
    with suppress(OSError, ValueError, IndexError):
        total = _field(root / "proc/meminfo", "MemTotal:")
        found.append(total - total // OTHERS_SHARE)
    return min(found, default=0)


def _reserved(counted: str) -> int:
    if not counted:
        return 0
    status = Path("/proc/self/status")
    with suppress(OSError, ValueError, IndexError):
        used = "RssAnon:" if counted == "VmData:" else "VmRSS:"
        return max(_field(status, counted) - _field(status, used), 0)
    return 0


def resident_bytes() -> int:
    """Return the resident memory of this process in bytes, or 0 if unknown."""
    with suppress(OSError, ValueError, IndexError):
        return _field(Path("/proc/self/status"), "VmRSS:")
    return 0


class MemoryWatchdog:
    """Exits with a clear message if the node is about to run out of memory while loading data.

    Without this check, a node whose data no longer fits into its memory limit would be killed by
    the kernel at every start, with no explanation in the node's log.
    """

    def __init__(self, end: Callable[[str], None]) -> None:
        self._end = end
        self._over = threading.Event()

    def start(self) -> None:
        threading.Thread(target=self._watch, name="kvraft-memory", daemon=True).start()

    def stop(self) -> None:
        self._over.set()

    def _watch(self) -> None:
        allowed = allowed_bytes()
        while not self._over.wait(POLL_S):
            if (used := resident_bytes()) > allowed // 2:  # reading the limit takes a millisecond
                allowed = allowed_bytes()
            ALLOCATOR.adapt(used, allowed)
            if allowed and used > allowed - allowed // LAST_SHARE:
                self._end(too_large(allowed))


def too_large(allowed: int) -> str:
    """Return the error message for a store that does not fit into the node's memory."""
    return (
        f"its data needs more memory than the {allowed >> 20} MiB that this node may use; raise "
        "the limit (MemoryMax= of the service, the container's memory, ulimit), or move it to a "
        "larger machine; the data is untouched"
    )


def _field(file: Path, name: str) -> int:
    lines = file.read_text().splitlines()
    found = next((line.split() for line in lines if line.startswith(name)), [])
    return int(found[1]) << 10  # /proc reports sizes in KiB


def _of_groups(process: Path, root: Path) -> Iterator[int]:
    """Yield the memory limits of this process's cgroups (v1 and v2) and of their ancestors."""
    groups: dict[str, str] = {}
    for line in _lines(process / "cgroup"):
        _, controllers, path = line.split(":", 2)
        if not controllers or "memory" in controllers.split(","):
            groups["cgroup" if controllers else "cgroup2"] = path
    for line in _lines(process / "mountinfo"):
        mount, _, rest = line.partition(" - ")
        kind, _, options = rest.split(" ", 2)
        if kind not in groups or (kind == "cgroup" and "memory" not in options.split(",")):
            continue
        top, folder = mount.split(" ")[3:5]
        yield from _upwards(root / folder.lstrip("/"), top, groups[kind], _NAMES[kind])


def _lines(file: Path) -> list[str]:
    """Return the lines of a file that lists paths, which can contain any bytes."""
    return [os.fsdecode(line) for line in file.read_bytes().split(b"\n") if line]


def _upwards(folder: Path, top: str, path: str, names: tuple[str, ...]) -> Iterator[int]:
    group = PurePosixPath(path)
    # In a container, the reported cgroup path may lie outside the mounted hierarchy.
    inside = group.relative_to(top) if group.is_relative_to(top) else PurePosixPath()
    for each in (inside, *inside.parents):
        for name in names:
            with suppress(OSError, ValueError):  # the file may be missing, or contain "max"
                yield int((folder / each / name).read_text())
        # Only this field of cgroup v1 shows the limits of ancestors outside the mounted hierarchy.
        with suppress(OSError):
            for line in _lines(folder / each / "memory.stat"):
                if line.startswith("hierarchical_memory_limit "):
                    yield int(line.split()[1])
