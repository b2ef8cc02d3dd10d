"""The memory that this process may use, and what it uses, as the system reports them.

Linux kills a process that uses more than its control group or its machine has, without a warning.
"""

import ctypes
import resource
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath

OTHERS_SHARE = 8
"""This part (one in 8) of the machine's memory is left for the kernel and other programs."""
LIMITS = {
    resource.RLIMIT_RSS: "",
    resource.RLIMIT_DATA: "VmData:",
    resource.RLIMIT_AS: "VmSize:",
}
"""The limits of the process itself, each with what the system counts towards it. Linux does not
enforce the first (`ulimit -m`), but people use it to divide a machine among several nodes without
control groups. The others limit addresses, of which threads reserve far more than they use: 750 MiB
in an idle node."""
_NAMES = {"cgroup2": ("memory.max", "memory.high"), "cgroup": ("memory.limit_in_bytes",)}
"""Files with a group's limit, by type of the file system. At `memory.high` a group is not killed,
but slowed down to a standstill."""

LAST_SHARE = 32
"""A node that reads its data ends when only this part (one in 32) of its memory is left."""
POLL_S = 0.02
"""Pause between two looks at the memory meanwhile: it grows by a few MiB."""

MMAP_BYTES = 512 << 10
"""Size from which the allocator returns memory at once when it is freed. Without this setting it
raises the size after the first such piece, and log entries of 1 MiB leave gaps: 20 MiB where 180
are in use (measured). asyncio reads into a new buffer of 256 KiB each time, which must be smaller:
three system calls for each message."""
TRIM_BYTES = 4 << 20
"""Size from which the free end of the heap is returned, not every few pages."""
_TRIM_THRESHOLD, _MMAP_THRESHOLD = -1, -3  # of mallopt(3)


def return_what_is_free() -> None:
    """Make the allocator return free memory early; call this before much is allocated."""
    with suppress(OSError, AttributeError):  # only the GNU library has this
        adjust = ctypes.CDLL(None).mallopt
        adjust(_MMAP_THRESHOLD, MMAP_BYTES)
        adjust(_TRIM_THRESHOLD, TRIM_BYTES)


def return_gaps() -> None:
    """Return free pages between pieces that are in use, which the allocator never does.

    The node stands still meanwhile: 3 to 11 ms with 100,000 keys, 36 ms with 300 MiB of gaps.
    """
    with suppress(OSError, AttributeError):
        ctypes.CDLL(None).malloc_trim(0)


def allowed_bytes(root: Path = Path("/")) -> int:
    """Return the bytes that this process may use, by the lowest limit; 0 if none is known."""
    found = [
        max(limit - _reserved(counted), 1)
        for each, counted in LIMITS.items()
        if (limit := resource.getrlimit(each)[0]) != resource.RLIM_INFINITY
    ]
    with suppress(OSError, ValueError):
        found += _of_groups(root / "proc/self", root)
    with suppress(OSError, ValueError, IndexError):
        total = _field(root / "proc/meminfo", "MemTotal:")
        found.append(total - total // OTHERS_SHARE)
    return min(found, default=0)


def _reserved(counted: str) -> int:
    """Return the bytes that count towards a limit of addresses, but are not in use."""
    if not counted:
        return 0
    status = Path("/proc/self/status")
    with suppress(OSError, ValueError, IndexError):
        used = "RssAnon:" if counted == "VmData:" else "VmRSS:"
        return max(_field(status, counted) - _field(status, used), 0)
    return 0


def resident_bytes() -> int:
    """Return the bytes of memory that this process uses now, or 0 if unknown."""
    with suppress(OSError, ValueError, IndexError):
        return _field(Path("/proc/self/status"), "VmRSS:")
    return 0


class MemoryWatchdog:
    """Ends the process before the system does, while the node reads its data.

    A store may have grown on larger machines, or the limit may have been lowered since. The kernel
    would kill the node at each start, without a line in its log.
    """

    def __init__(self, end: Callable[[str], None]) -> None:
        """`end` gets the reason; it must not return."""
        self._end = end
        self._over = threading.Event()

    def start(self) -> None:
        """Begin to watch."""
        threading.Thread(target=self._watch, name="kvraft-memory", daemon=True).start()

    def stop(self) -> None:
        """Watch no more."""
        self._over.set()

    def _watch(self) -> None:
        while not self._over.wait(POLL_S):
            allowed, used = allowed_bytes(), resident_bytes()
            if allowed and used > allowed - allowed // LAST_SHARE:
                self._end(too_large(allowed))


def too_large(allowed: int) -> str:
    """Return the reason of a node whose store does not fit."""
    return (
        f"its data needs more memory than the {allowed >> 20} MiB that this node may use; raise "
        "the limit (MemoryMax= of the service, the container's memory, ulimit), or move it to a "
        "larger machine; the data is untouched"
    )


def _field(file: Path, name: str) -> int:
    lines = file.read_text().splitlines()
    found = next((line.split() for line in lines if line.startswith(name)), [])
    return int(found[1]) << 10  # in kB


def _of_groups(process: Path, root: Path) -> Iterator[int]:
    """Yield the limits of this process's control groups and their parents, versions 1 and 2."""
    groups: dict[str, str] = {}
    for line in (process / "cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if not controllers or "memory" in controllers.split(","):
            groups["cgroup" if controllers else "cgroup2"] = path
    for line in (process / "mountinfo").read_text().splitlines():
        mount, _, rest = line.partition(" - ")
        kind, _, options = rest.split(" ", 2)
        if kind not in groups or (kind == "cgroup" and "memory" not in options.split(",")):
            continue
        top, folder = mount.split()[3:5]
        yield from _upwards(root / folder.lstrip("/"), top, groups[kind], _NAMES[kind])


def _upwards(folder: Path, top: str, path: str, names: tuple[str, ...]) -> Iterator[int]:
    """Yield the limits from a group up to `top`, the highest one visible in `folder`."""
    group = PurePosixPath(path)
    # A container may see its own group as the top, and yet be told a path outside of it.
    inside = group.relative_to(top) if group.is_relative_to(top) else PurePosixPath()
    for each in (inside, *inside.parents):
        for name in names:
            with suppress(OSError, ValueError):  # the top has none, and "max" is none
                yield int((folder / each / name).read_text())
