"""Tests of storage: every state that a crash can leave, and a failed fsync."""

from collections.abc import Sequence

from kvraft.storage import record, recovery, segment, small_file
from kvraft.storage.disk import Disk
from kvraft.storage.errors import DiskFailed
from kvraft.storage.wal import WriteAheadLog
from kvraft_sim.cluster.world import World
from kvraft_sim.runtime.disk import Loss, Step
from kvraft_sim.runtime.patches import Patch, edited, replaced
from kvraft_sim.scenarios.crashes import (
    Explorer,
    LogSubject,
    NodeMetadataSubject,
    SnapshotSubject,
    Subject,
    Violation,
)
from kvraft_sim.schedules.scripting import Findings, findings, mutant, schedule


def _explore(subject: type[Subject]) -> Findings:
    """Check that one storage component recovers from a crash at every I/O step. This is a quick
    version of the full crash tests.
    """
    try:
        Explorer(seed=0).explore(subject(), depth=1)
    except Violation:
        return {"promise-broken"}
    return set()


@schedule()
def crash_states_of_the_log(_: World) -> Findings:
    return _explore(LogSubject)


@schedule()
def crash_states_of_snapshots(_: World) -> Findings:
    return _explore(SnapshotSubject)


@schedule()
def crash_states_of_the_node_metadata(_: World) -> Findings:
    return _explore(NodeMetadataSubject)


@schedule()
def a_failed_fsync_promises_nothing(world: World) -> Findings:
    """An fsync fails on B while C is down, so the write must not be acknowledged."""
    world.boot("A")
    world.crash("C")
    node = world["B"]

    def fail(step: Step) -> None:
        if step.operation == "sync":
            raise DiskFailed(step.path, "fdatasync", "Input/output error")

    node.disk.on_step = fail
    outcome = world.write("A")
    world.run(0.5)
    early = outcome.acknowledged
    stopped = node.process is None
    node.crash(power=True, loss=Loss.EVERYTHING)
    node.disk.on_step = None
    world.crash("A")
    world.restart("B", "C")
    world.run(3.0)
    return findings(acknowledged=early, goes_on=not stopped, lost=world.lost())


# -- Mutants


BROKEN = "promise-broken"


@mutant(crash_states_of_the_log, BROKEN)
def torn_record_accepted() -> Patch:
    """Bug: the checksums of log records are not verified."""
    return edited(
        record, "decode", "zlib.crc32(data[offset + _UNCOUNTED : end], seed) != checksum", "False"
    )


@mutant(crash_states_of_the_log, BROKEN)
def wrong_segment_order() -> Patch:
    """Bug: recovery reads log segments newest first."""
    names = segment.segment_names

    def backwards(found: Sequence[str]) -> list[int]:
        return names(found)[::-1]

    return replaced(recovery, "segment_names", backwards)


@mutant(crash_states_of_the_log, BROKEN)
def new_segment_without_directory_fsync() -> Patch:
    """Bug: the directory is not fsynced after a new log segment is created."""
    return edited(WriteAheadLog, "_sync", "self._disk.sync_dir(self._directory)", "pass")


@mutant(crash_states_of_the_log, BROKEN)
def tail_trusted_without_a_second_fsync() -> Patch:
    """Bug: recovery treats log data in the page cache as durable, without an fsync."""

    def settle(_disk: Disk, _path: str, _segment: segment.Segment, _size: int) -> None:
        return

    return replaced(recovery, "_settle", settle)


@mutant(a_failed_fsync_promises_nothing, "lost")
def failed_fsync_ignored() -> Patch:
    """Bug: a failed fsync of the log is treated as successful."""
    sync = WriteAheadLog._sync  # noqa: SLF001 - the bug is injected here

    def shrugs(self: WriteAheadLog) -> None:
        try:
            sync(self)
        except DiskFailed:
            self._durable = self._written

    return replaced(WriteAheadLog, "_sync", shrugs)


@mutant(crash_states_of_snapshots, BROKEN)
def current_renamed_before_fsync() -> Patch:
    """Bug: the file that names the latest snapshot is renamed into place before it is fsynced."""
    return edited(record, "write_new", "file.sync()", "pass")


@mutant(crash_states_of_snapshots, BROKEN)
def old_snapshot_removed_before_current_is_durable() -> Patch:
    """Bug: the old snapshot is deleted before the pointer to the new snapshot is durable."""
    return edited(
        small_file, "replace_file", "disk.sync_dir(", 'name == "CURRENT" or disk.sync_dir('
    )
