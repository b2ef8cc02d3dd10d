"""Verifies a whole timeline, and finds the periods that it can restore."""

from dataclasses import dataclass, field
from itertools import zip_longest
from math import inf

from kvraft.archive.replay import replay, required_bases
from kvraft.archive.timeline import Base, Cursor, Timeline
from kvraft.core.machine import StateMachine
from kvraft.storage.errors import DamagedFile
from kvraft.storage.snapshot_file import SnapshotEncoder, SnapshotFile


@dataclass(slots=True)
class Period:
    """The times and revisions that can be restored, including both ends."""

    first_unix_ms: int
    first_revision: int
    last_unix_ms: int
    last_revision: int


@dataclass(slots=True)
class Findings:
    periods: list[Period] = field(default_factory=list)
    gaps: list[str] = field(default_factory=list)
    compared_bases: int = 0
    """The number of bases that are identical to the replay which leads to them."""
    cut_off: str = ""
    """The path of the newest log file, if it ends with an incomplete batch."""


def check(timeline: Timeline) -> Findings:
    """Replay a timeline, and compare the result with each base on the way.

    Damage and differences go to `timeline.on_damage`. Raises StorageError if the check must end.
    """
    bases, found = required_bases(timeline), Findings()
    _verify_logs(timeline, bases[0].cluster_id)
    machine = None
    for base, following in zip_longest(bases, bases[1:]):
        if machine is None:
            if (machine := timeline.load(base)) is None:
                continue
            found.periods.append(Period(base.unix_ms, base.revision, base.unix_ms, base.revision))
        if not _continues(timeline, machine, base, following, found):
            machine = None
    return found


def _continues(
    timeline: Timeline, machine: StateMachine, base: Base, following: Base | None, found: Findings
) -> bool:
    """Replay from one base to the next. Return whether `machine` can stand for the next base."""
    cursor, period = Cursor(timeline, base), found.periods[-1]
    for _ in replay(machine, cursor, inf if following is None else following.log_index):
        pass
    period.last_unix_ms, period.last_revision = cursor.unix_ms, machine.store.revision
    if following is None or cursor.index < following.log_index:
        if cursor.is_at_gap:
            found.gaps.append(cursor.obstacle)
        elif cursor.obstacle:
            timeline.on_damage(cursor.obstacle)
        else:
            found.cut_off = cursor.cut_off
        return False
    if (file := timeline.verified(following)) is None:
        return True
    if _digest(machine, file) != file.digest:
        timeline.on_damage(f"{following.path} differs from the replay of {base.path}")
        return False
    found.compared_bases += 1
    return True


def _digest(machine: StateMachine, like: SnapshotFile) -> bytes:
    encoder, frozen = SnapshotEncoder(machine.store.index, like.term, like.meta), machine.freeze()
    for block in frozen.blocks():
        encoder.hash(block)
    frozen.release()
    return encoder.digest


def _verify_logs(timeline: Timeline, cluster_id: int) -> None:
    """Verify all checksums, because a replay skips the entries that a base includes."""
    for name in timeline.logs():
        try:
            for _ in timeline.open_log(name, cluster_id).batches():
                pass
        except DamagedFile as damage:
            timeline.on_damage(damage.fact)
