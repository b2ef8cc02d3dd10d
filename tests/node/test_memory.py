"""How much memory the system says a process may use."""

import platform
import resource
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from kvraft.node import memory

pytestmark = [pytest.mark.tier("slow"), pytest.mark.usefixtures("forked_nodes")]

MIB = 1 << 20
MEMINFO = "MemTotal:        8388608 kB\nMemFree:         1000000 kB\n"
V2 = "30 1 0:26 / /sys/fs/cgroup rw,nosuid shared:9 - cgroup2 cgroup2 rw,nsdelegate\n"
V1 = "36 30 0:33 {top} /sys/fs/cgroup/memory rw shared:9 - cgroup cgroup rw,memory\n"


@pytest.fixture
def system(tmp_path, monkeypatch):
    """Return a function that writes files of a made-up system, in which no `ulimit` is set."""
    monkeypatch.setattr(memory, "LIMITS", {})

    def write(**files: str):
        for name, text in files.items():
            path = tmp_path / name.replace("__", "/")
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        return tmp_path

    return write


def group(root, path, **limits):
    folder = root / path
    folder.mkdir(parents=True, exist_ok=True)
    for name, limit in limits.items():
        (folder / f"memory.{name}").write_text(f"{limit}\n")


def test_without_a_limit_most_of_the_machine_is_allowed(system):
    root = system(proc__meminfo=MEMINFO)

    assert memory.allowed_bytes(root) == 7 << 30


def test_without_information_from_the_system_the_limit_is_unknown(system):
    assert memory.allowed_bytes(system()) == 0


def test_the_smallest_limit_of_all_parent_groups_applies(system):
    root = system(proc__meminfo=MEMINFO, proc__self__cgroup="0::/a/b/c\n", proc__self__mountinfo=V2)
    group(root, "sys/fs/cgroup/a/b/c", max="max", high="max")
    group(root, "sys/fs/cgroup/a/b", max=300 * MIB, high="max")
    group(root, "sys/fs/cgroup/a", max=900 * MIB)
    assert memory.allowed_bytes(root) == 300 * MIB

    group(root, "sys/fs/cgroup/a", max=200 * MIB)
    assert memory.allowed_bytes(root) == 200 * MIB

    group(root, "sys/fs/cgroup/a/b/c", high=100 * MIB)
    assert memory.allowed_bytes(root) == 100 * MIB


def test_a_limit_of_cgroups_version_1_beside_version_2_applies(system):
    root = system(
        proc__meminfo=MEMINFO,
        proc__self__cgroup="5:cpu,cpuacct:/x\n4:memory:/a/b\n0::/\n",
        proc__self__mountinfo=V1.format(top="/") + V2.replace("/sys/fs/cgroup", "/sys/fs/unified"),
    )
    group(root, "sys/fs/cgroup/memory", limit_in_bytes=9223372036854771712)
    group(root, "sys/fs/cgroup/memory/a", limit_in_bytes=250 * MIB)
    group(root, "sys/fs/cgroup/memory/a/b", limit_in_bytes=9223372036854771712)

    assert memory.allowed_bytes(root) == 250 * MIB


@pytest.mark.parametrize("told", ["/docker/77", "/"])
def test_a_container_sees_its_own_group_as_the_top(system, told):
    root = system(
        proc__meminfo=MEMINFO,
        proc__self__cgroup=f"4:memory:{told}\n",
        proc__self__mountinfo=V1.format(top="/docker/77"),
    )
    group(root, "sys/fs/cgroup/memory", limit_in_bytes=200 * MIB)

    assert memory.allowed_bytes(root) == 200 * MIB


def test_a_container_finds_the_limit_of_a_parent_group_that_it_cannot_see(system):
    root = system(
        proc__meminfo=MEMINFO,
        proc__self__cgroup="4:memory:/task/77\n",
        proc__self__mountinfo=V1.format(top="/task/77"),
    )
    stat = f"cache 0\nhierarchical_memory_limit {200 * MIB}\nhierarchical_memsw_limit 1"
    group(root, "sys/fs/cgroup/memory", limit_in_bytes=9223372036854771712, stat=stat)

    assert memory.allowed_bytes(root) == 200 * MIB


@pytest.mark.parametrize("name", [b"donn\xe9es", b"a\rb", "a\u2028b".encode()])
def test_the_name_of_another_mount_point_does_not_hide_the_limit(system, name):
    root = system(proc__meminfo=MEMINFO, proc__self__cgroup="0::/a\n")
    other = b"31 20 8:17 / /mnt/" + name + b" rw - ext4 /dev/sdb1 rw\n"
    (root / "proc/self/mountinfo").write_bytes(other + V2.encode())
    group(root, "sys/fs/cgroup/a", max=200 * MIB)

    assert memory.allowed_bytes(root) == 200 * MIB


def test_a_limit_of_the_process_counts_too(system, monkeypatch):
    monkeypatch.setattr(memory, "LIMITS", {"RLIMIT_RSS": ""})
    soft, hard = resource.getrlimit(resource.RLIMIT_RSS)
    resource.setrlimit(resource.RLIMIT_RSS, (200 * MIB, hard))
    try:
        assert memory.allowed_bytes(system(proc__meminfo=MEMINFO)) == 200 * MIB
    finally:
        resource.setrlimit(resource.RLIMIT_RSS, (soft, hard))


def test_the_limit_of_this_machine_is_known():
    assert memory.allowed_bytes() > memory.resident_bytes() > MIB


@pytest.mark.parametrize("kind", ["RLIMIT_AS", "RLIMIT_DATA"])
def test_addresses_that_are_reserved_cannot_be_used(kind):
    """Threads reserve 64 MiB each, and `ulimit -v` counts that."""
    program = f"""
import mmap, resource
from kvraft.node import memory
resource.setrlimit(resource.{kind}, (2 << 30, 2 << 30))
before = memory.allowed_bytes()
reserved = mmap.mmap(-1, 1 << 30, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
print(before >> 20, memory.allowed_bytes() >> 20)
"""
    run = subprocess.run([sys.executable, "-c", program], check=True, capture_output=True)
    before, after = map(int, run.stdout.split())

    assert 1024 < before < 2048
    assert before - after == pytest.approx(1024, abs=8)


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only that allocator is set")
def test_the_buffer_of_a_read_is_not_mapped_each_time():
    program = """
import ctypes
from asyncio.selector_events import _SelectorTransport
from kvraft.node import memory

class Info(ctypes.Structure):  # mallinfo(3); the fourth number counts mapped pieces
    _fields_ = [("before", ctypes.c_int * 3), ("mapped", ctypes.c_int), ("rest", ctypes.c_int * 6)]

mallinfo = ctypes.CDLL(None).mallinfo
mallinfo.restype = Info
memory.release_freed_memory()
for size in (_SelectorTransport.max_size, 1 << 20):
    before = mallinfo().mapped
    piece = bytes(size)
    print(mallinfo().mapped - before)
"""
    run = subprocess.run([sys.executable, "-c", program], check=True, capture_output=True)

    assert run.stdout.split() == [b"0", b"1"], "a large piece is, to be returned at once"


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only that allocator is asked")
def test_gaps_between_pieces_in_use_are_returned():
    program = """
from kvraft.node import memory
memory.release_freed_memory()
pieces = [bytes(10_000) for _ in range(5_000)]
full = memory.resident_bytes()
kept = pieces[::100]
del pieces
free = memory.resident_bytes()
memory.return_gaps()
print(full - free >> 20, free - memory.resident_bytes() >> 20)
"""
    run = subprocess.run([sys.executable, "-c", program], check=True, capture_output=True)
    before, after = map(int, run.stdout.split())

    assert before < 5 < 40 < after


def printed_with_allocator(program):
    """Run a program that can adapt the allocator of its process, and return what it prints."""
    start = """
import resource
from kvraft.node import memory
MIB = 1 << 20
memory.release_freed_memory()

def adapt(limit):
    memory.ALLOCATOR.adapt(memory.resident_bytes(), limit)
"""
    run = subprocess.run([sys.executable, "-c", start + program], check=True, capture_output=True)
    return [int(each) for each in run.stdout.split()]


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only that allocator is set")
def test_large_buffers_cause_page_faults_only_while_memory_is_short():
    short, ample, short_again = printed_with_allocator("""
for limit in (200 * MIB, 1024 * MIB, 200 * MIB):
    adapt(limit)
    memory.return_gaps()
    before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
    for _ in range(20):
        copies = [b"v" * MIB for _ in range(8)]
        del copies
    print(resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before)
""")

    assert 5 * ample < min(short, short_again)


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only that allocator is set")
def test_the_memory_of_deleted_large_values_is_returned_when_the_node_grows():
    kept, returned = printed_with_allocator("""
adapt(1024 * MIB)
values = [b"v" * MIB for _ in range(100)]
adapt(1024 * MIB)
full = memory.resident_bytes()
values = values[9::10]
adapt(1024 * MIB)
print(full - memory.resident_bytes() >> 20)
small = [b'%0300d' % each for each in range(150_000)]
full = memory.resident_bytes()
adapt(1024 * MIB)
print(full - memory.resident_bytes() >> 20)
""")

    assert kept < 10 < 80 < returned


@pytest.mark.parametrize("share", [2, 1])
def test_a_node_that_would_be_killed_while_it_loads_ends_by_itself(monkeypatch, share):
    monkeypatch.setattr(memory, "allowed_bytes", lambda: 300 * MIB)
    monkeypatch.setattr(memory, "resident_bytes", lambda: 300 * MIB // share)
    ended, reasons = threading.Event(), []
    ceiling = memory.MemoryWatchdog(lambda reason: (reasons.append(reason), ended.set()))
    ceiling.start()
    is_over = ended.wait(0.3 if share > 1 else 30)
    ceiling.stop()

    assert is_over == (share == 1)
    assert all("more memory than the 300 MiB that this node may use" in each for each in reasons)


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="the program asks glibc and Linux")
def test_huge_pages_cover_the_heap_but_neither_sparse_mappings_nor_later_data():
    program = """
import ctypes, mmap
from pathlib import Path

def huge_mib():
    return memory._field(Path("/proc/self/smaps_rollup"), "AnonHugePages:") >> 20

control = mmap.mmap(-1, 4 * MIB, flags=mmap.MAP_PRIVATE)
control.write(b"x" * len(control))
try:
    control.madvise(memory._MADV_COLLAPSE)
except OSError:
    raise SystemExit from None
control.close()
pieces = [b"x" * 10_000 + bytes([number % 256]) for number in range(3_000)]
sparse = mmap.mmap(-1, 64 * MIB, flags=mmap.MAP_PRIVATE)
sparse.madvise(mmap.MADV_DONTFORK)  # keeps the mapping apart from its neighbors
for offset in range(0, len(sparse), 2 * mmap.PAGESIZE):
    sparse[offset] = 1
before = memory.resident_bytes()
memory.use_huge_pages()
moved = huge_mib()
print(moved, memory.resident_bytes() - before >> 20)
later = [b"x" * 10_000 + bytes([number % 256]) for number in range(3_000)]
print(huge_mib() - moved)
"""
    mode = Path("/sys/kernel/mm/transparent_hugepage/enabled")
    if mode.exists() and "[always]" in mode.read_text():
        pytest.skip("the kernel gives every mapping huge pages")
    if not (printed := printed_with_allocator(program)):
        pytest.skip("the kernel cannot make huge pages")
    moved_mib, grown_mib, later_mib = printed

    assert moved_mib >= 20
    assert grown_mib <= 2
    assert later_mib == 0
