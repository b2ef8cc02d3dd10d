"""Rebuilds the store as of a time or a revision, by applying archived entries to a base."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import takewhile
from math import inf
from typing import NamedTuple

from kvraft.archive.log_file import Batch
from kvraft.archive.timeline import Base, Cursor, Timeline
from kvraft.core.format.commands import Entry
from kvraft.core.format.encoding import decode_entry, entry_unix_ms
from kvraft.core.format.layouts import CodecError
from kvraft.core.machine import EntryResult, StateMachine
from kvraft.formats.printable import time_text
from kvraft.storage.errors import StorageError


class Restored(NamedTuple):
    machine: StateMachine
    unix_ms: int
    """The time of the state."""
    cut_off: str = ""
    """The path of a file whose incomplete last batch was left out."""


class Applied(NamedTuple):
    log_index: int
    entry: Entry
    result: EntryResult


def replay(machine: StateMachine, batches: Iterable[Batch], last: float = inf) -> Iterator[Applied]:
    """Apply the entries up to the index `last`, and yield after each of them.

    Raises StorageError if an entry cannot be decoded, or if the result is not the nodes' own.
    """
    store = machine.store
    if store.index >= last:
        return
    for batch in batches:
        for index, payload in enumerate(batch.entries, batch.after + 1):
            if index > last:
                return
            if payload:  # a leader's no-op is empty
                entry = _decoded(index, payload)
                yield Applied(index, entry, machine.apply_whole(index, entry))
        if batch.revision not in (0, store.revision):
            raise StorageError(
                f"the replay has revision {store.revision} at log index {batch.last}, but the "
                f"cluster had revision {batch.revision}",
                "restore an earlier or a later time, and report this as a bug of kvraft",
            )
        if batch.last >= last:
            return


def _decoded(index: int, payload: bytes) -> Entry:
    try:
        return decode_entry(payload)
    except CodecError as error:
        raise StorageError(
            f"cannot decode the archived log entry {index}: {error}",
            "use the release of kvraft that the nodes ran, or a newer one",
        ) from error


def newest_state(timeline: Timeline) -> Restored:
    """Return the state at the end of a timeline. Raises StorageError if the log has a hole."""
    for base in reversed(required_bases(timeline)):
        cursor = Cursor(timeline, base)
        for _ in cursor:
            pass
        if cursor.obstacle:
            raise StorageError(
                f"cannot restore the end of the archive: {cursor.obstacle}",
                f"to restore the state before that, pass --at {time_text(cursor.unix_ms)}",
            )
        if machine := _replayed(timeline, base, cursor.index):
            return Restored(machine, cursor.unix_ms, cursor.cut_off)
    raise _no_intact_base(timeline)


def state_at_time(timeline: Timeline, unix_ms: int) -> Restored:
    """Return the state before the first entry with a later time. Raises StorageError."""
    bases = required_bases(timeline)
    earlier = [*takewhile(lambda base: base.unix_ms <= unix_ms, bases)]
    following = bases[len(earlier)] if len(earlier) < len(bases) else None
    if not earlier:
        raise _too_early(time_text(unix_ms), bases[0])
    for base in reversed(earlier):
        last = _last_index_at(Cursor(timeline, base), unix_ms, following)
        if machine := _replayed(timeline, base, last):
            return Restored(machine, unix_ms)
    raise _no_intact_base(timeline, following)


def _last_index_at(cursor: Cursor, unix_ms: int, following: Base | None) -> int:
    """Find the last entry of a state. Reading the times first makes a refusal quick."""
    last, first_later_ms, is_reached = cursor.index, 0, cursor.unix_ms >= unix_ms
    for batch in cursor:
        for index, entry_ms in enumerate(map(entry_unix_ms, batch.entries), batch.after + 1):
            if entry_ms > unix_ms:
                first_later_ms = first_later_ms or entry_ms
            elif not first_later_ms:
                last = index
            elif entry_ms:
                raise StorageError(
                    f"cannot restore {time_text(unix_ms)}, which is ambiguous: the leaders' clock "
                    f"had shown {time_text(first_later_ms)} before it showed {time_text(entry_ms)}",
                    "choose another time, or pass a revision as --at rev:N",
                )
        is_reached |= batch.unix_ms >= unix_ms
        if first_later_ms and following is not None and batch.last >= following.log_index:
            break
    if not (is_reached or first_later_ms):
        raise _not_reached(time_text(unix_ms), cursor, time_text(cursor.unix_ms), following)
    return last


def state_at_revision(timeline: Timeline, revision: int) -> Restored:
    """Return the state after the command that made a revision. Raises StorageError."""
    bases = required_bases(timeline)
    earlier = [base for base in bases if base.revision <= revision]
    following = bases[len(earlier)] if len(earlier) < len(bases) else None
    if not earlier:
        raise _too_early(f"revision {revision}", bases[0])
    for base in reversed(earlier):
        if (machine := timeline.load(base)) is None:
            continue
        if base.revision == revision:
            return Restored(machine, base.unix_ms)
        cursor, store = Cursor(timeline, base), machine.store
        applied = next((it for it in replay(machine, cursor) if store.revision >= revision), None)
        if applied is None:
            nearest = f"{time_text(cursor.unix_ms)} (rev:{store.revision})"
            raise _not_reached(f"revision {revision}", cursor, nearest, following)
        if store.revision == revision:
            return Restored(machine, applied.entry.unix_ms)
        del machine, store  # two states may not fit into the memory
        return _within_entry(timeline, base, applied, revision)
    raise _no_intact_base(timeline, following)


def _within_entry(timeline: Timeline, base: Base, applied: Applied, revision: int) -> Restored:
    """Replay again, and apply only the first commands of an entry that has passed the revision."""
    if (machine := _replayed(timeline, base, applied.log_index - 1)) is None:
        raise _no_intact_base(timeline)
    before, entry = machine.store.revision, applied.entry
    count = sum(each <= revision for each in applied.result.revisions)
    machine.apply_whole(applied.log_index, replace(entry, commands=entry.commands[:count]))
    if machine.store.revision > revision:
        raise StorageError(
            f"cannot restore revision {revision}, which is one of several expiries in a log entry",
            f"the nearest revisions that work are rev:{before} and rev:{machine.store.revision}",
        )
    return Restored(machine, entry.unix_ms)


def _replayed(timeline: Timeline, base: Base, last: int) -> StateMachine | None:
    """Return the state at an index that the log is known to reach, or None for a damaged base."""
    if (machine := timeline.load(base)) is None:
        return None
    for _ in replay(machine, cursor := Cursor(timeline, base), last):
        pass
    if cursor.index < last:
        raise StorageError(f"files of {timeline.path} were deleted meanwhile", "repeat the command")
    return machine


def required_bases(timeline: Timeline) -> Sequence[Base]:
    if not (bases := timeline.bases()):
        raise _no_intact_base(timeline)
    return bases


def _no_intact_base(timeline: Timeline, following: Base | None = None) -> StorageError:
    if following is not None:
        return StorageError(
            f"{timeline.path} has no intact base that is old enough",
            f"the nearest time that works is {_start_of(following)}",
        )
    return StorageError(
        f"{timeline.path} has no intact base",
        "wait until the archiver has stored one, or use another copy of the archive",
    )


def _too_early(wanted: str, first: Base) -> StorageError:
    return StorageError(
        f"cannot restore {wanted}, which is before the archive's first base",
        f"the nearest time that works is {_start_of(first)}",
    )


def _not_reached(wanted: str, cursor: Cursor, end: str, following: Base | None) -> StorageError:
    if following is None:
        cause = cursor.obstacle or "it is after the archive's end"
        advice = f"the nearest time that works is {end}"
    else:
        cause = cursor.obstacle or "the archive has a gap before its newest base"
        advice = f"the nearest times that work are {end} and {_start_of(following)}"
    return StorageError(f"cannot restore {wanted}: {cause}", advice)


def _start_of(base: Base) -> str:
    return f"{time_text(base.unix_ms)} (rev:{base.revision})"
